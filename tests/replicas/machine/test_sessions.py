# SPDX-License-Identifier: Apache-2.0
"""The table of sessions, and the call slots of one session."""

from typing import Any

import pytest

from dthreading.wire.kinds.primitives import HOLD, SIGNAL
from replicas.machine.log_commands import Delete
from replicas.machine.sessions import Session, Sessions
from tests.replicas.machine.harness import Bench, Client, client_of


def session(number: int, nonce: bytes) -> Session:
    return Session(number, nonce, 10_000, "n", f"client {number}")


def test_session_is_found_by_id_and_nonce_until_dropped() -> None:
    sessions, first, second = Sessions(), session(9, b"first"), session(4, b"second")
    sessions.add(first)
    sessions.add(second)
    assert list(sessions) == [9, 4]
    assert (sessions[9], sessions.opened_with(b"first"), sessions.label(9)) == (first, first, "client 9")
    sessions.drop(first)
    assert (sessions.get(9), sessions.opened_with(b"first"), sessions.label(9)) == (None, None, "")
    assert sessions.opened_with(b"second") is second


@pytest.mark.parametrize(("number", "nonce"), [(1, b"other"), (2, b"first")])
def test_add_with_used_id_or_nonce_asserts(number: int, nonce: bytes) -> None:
    sessions = Sessions()
    sessions.add(session(1, b"first"))
    with pytest.raises(AssertionError):
        sessions.add(session(number, nonce))


def test_repr_omits_nonce() -> None:
    """The nonce allows resuming the session, so it must not appear in a log."""
    assert "secret" not in repr(session(1, b"secret"))


def is_final(client: Client) -> bool:
    call_slot, _ = client.last
    return client.bench.machine.sessions[client.id].call_slots[call_slot].is_final


@pytest.mark.parametrize(
    ("kind", "operation", "arguments", "final"), [("Event", "set", (), True), ("Lock", "acquire", (True, 1), False)]
)
def test_reply_is_final_unless_it_can_be_undone(
    ann: Client, kind: str, operation: str, arguments: tuple[Any, ...], final: bool
) -> None:
    ann.call(ann.attach(kind, "x").number, operation, *arguments)
    assert is_final(ann) == final


def test_error_reply_is_final(ann: Client) -> None:
    with pytest.raises(RuntimeError):
        ann.attach("Lock", "x").release(None)
    assert is_final(ann)


def test_parked_call_is_not_final(ann: Client) -> None:
    ann.attach("Event", "x").parked("wait")
    assert not is_final(ann)


def test_grant_of_deleted_object_is_not_final(bench: Bench, ann: Client) -> None:
    ann.attach("Lock", "x").acquire(True, 1)
    bench.do(Delete("n", "x"))
    assert not is_final(ann)


def test_refusal_of_a_parked_call_is_final(bench: Bench, ann: Client) -> None:
    lock = ann.attach("Lock", "x")
    lock.acquire(True, 1)
    lock.parked("acquire", True, 2)
    bench.do(Delete("n", "x"))
    assert is_final(ann)


def test_parked_call_records_its_slot(bench: Bench, ann: Client) -> None:
    ann.attach("Event", "x").parked("wait")
    assert [waiter.since for waiter in bench.machine.sessions[ann.id].shown_waits()] == [bench.machine.applied]


def test_only_a_grant_of_permits_can_be_a_signal() -> None:
    """The answer of another operation may have the same form."""
    client = client_of()
    semaphore, queue = client.attach("Semaphore", "s", 2), client.attach("Queue", "q", 0, False)
    queue.put(False, b"item", call_slot=0)
    queue.get_many(False, 1, 1, 2, call_slot=1)
    semaphore.acquire_permits(True, 1, 1, HOLD, call_slot=2)
    semaphore.acquire_permits(True, 1, 1, SIGNAL, call_slot=3)
    call_slots = client.bench.machine.sessions[client.id].call_slots
    assert [index for index, call_slot in call_slots.items() if call_slot.has_signal] == [3]


def test_signal_of_a_deleted_semaphore_is_not_taken_back() -> None:
    client = client_of()
    client.attach("Semaphore", "s", 1).acquire_permits(True, 1, 1, SIGNAL)
    client.bench.do(Delete("n", "s"))
    touched: list[object] = []
    client.bench.machine.observers.append(touched.append)
    client.close()
    assert not touched


def test_acknowledgement_is_needed_until_the_answer_is_forgotten_or_the_call_slot_is_reused(
    bench: Bench, ann: Client
) -> None:
    lock = ann.attach("Lock", "lock")
    for call_slot in 0, 0, 1:
        lock.locked(call_slot=call_slot)
    ann.acknowledge((1, 1))
    needed = [
        answer
        for answer in [(0, 1), (0, 2), (0, 3), (1, 1), (2, 1)]
        if bench.machine.sessions.unacknowledged(ann.id, dict([answer]))
    ]
    assert needed == [(0, 2), (0, 3), (2, 1)]

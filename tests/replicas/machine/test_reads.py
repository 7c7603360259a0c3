# SPDX-License-Identifier: Apache-2.0
"""Which calls a leader answers without a log entry, and what it answers."""

from typing import Any

import pytest

from dthreading.wire.classes.call_formats import DIGEST_BYTES
from dthreading.wire.classes.program import CLAIM
from dthreading.wire.messages import Call, Ended, Reply, Status
from replicas.machine.call_checks import is_given_up, is_read, read
from replicas.objects.containers import large_changes
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of
from tests.replicas.objects.containers.test_entries import pairs


@pytest.fixture
def bench() -> Bench:
    return bench_of()


def call_of(handle: Handle, operation: str, *arguments: Any, number: int = 2) -> Call:
    return Call(handle.client.id, 0, number, handle.number, operation, arguments, False)


def test_read_of_another_kind_or_without_an_object_goes_through_the_log(bench: Bench, ann: Client) -> None:
    lock = ann.attach("Lock", "lock")
    assert is_read(bench.machine, call_of(lock, "locked"))
    assert not is_read(bench.machine, call_of(lock, "qsize"))
    assert not is_read(bench.machine, call_of(Handle(ann, 9), "locked"))
    ann.close()
    assert not is_read(bench.machine, call_of(lock, "locked"))
    assert read(bench.machine, call_of(lock, "locked")) == Ended(ann.id)


def test_follower_goes_through_the_log_if_it_acknowledges_an_item(bench: Bench, ann: Client) -> None:
    follow = call_of(ann.attach("Object", "claim", CLAIM, b""), "follow", "holder", b"", bytes(DIGEST_BYTES))
    queue = ann.attach("SimpleQueue", "q")
    queue.put(True, b"item", call_slot=0)
    assert is_read(bench.machine, follow)
    queue.get(True, call_slot=0)
    assert not is_read(bench.machine, follow)


def test_container_is_read_at_once_unless_the_read_has_to_wait(
    bench: Bench, ann: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_changes, "AT_ONCE", 2)
    shared = ann.attach("Dict", "x")
    shared.store_for(b"key", 10, b"value", None)
    assert read(bench.machine, call_of(shared, "size")) == Reply(0, 2, Status.OK, 1)
    shared.update(pairs(1, 2, 3), False)
    assert read(bench.machine, call_of(shared, "size")) is None


def test_unlogged_call_is_given_up_once_it_is_withdrawn_or_its_call_slot_or_session_has_moved_on(
    bench: Bench, ann: Client
) -> None:
    lock = ann.attach("Lock", "lock")

    def given_up() -> list[int]:
        return [number for number in (1, 2, 3) if is_given_up(bench.machine, call_of(lock, "locked", number=number))]

    assert given_up() == []
    lock.locked(call_slot=0)
    assert given_up() == []
    ann.acknowledge((0, 1))
    assert given_up() == []
    with pytest.raises(RuntimeError):
        ann.withdraw((0, 2))
    assert given_up() == [1, 2]
    ann.close()
    assert given_up() == [1, 2, 3]


def test_only_a_usable_object_can_say_that_a_call_would_park(bench: Bench, ann: Client) -> None:
    lock, refused = ann.attach("Lock", "lock"), ann.attach("Event", "lock")
    lock.acquire(True, 1)
    calls = [call_of(handle, "acquire", True, 2) for handle in (lock, refused, Handle(ann, 9))]
    assert [bench.machine.would_park(call) for call in calls] == [True, False, False]
    ann.close()
    assert not bench.machine.would_park(calls[0])


def test_unlogged_call_is_given_up_once_its_call_slot_has_answered_a_later_one(bench: Bench, ann: Client) -> None:
    lock = ann.attach("Lock", "lock")
    for _ in range(2):
        lock.locked(call_slot=0)
    assert is_given_up(bench.machine, call_of(lock, "locked", number=1))

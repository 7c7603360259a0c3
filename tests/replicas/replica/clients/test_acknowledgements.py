# SPDX-License-Identifier: Apache-2.0
"""Acknowledgements of queue items: logged before they are needed, with no extra entry if a call implies them."""

import pytest

from dthreading.wire import messages as wire
from replicas.machine import log_commands
from replicas.paxos.messages import Accept
from replicas.replica.clients.held_commands import ACKNOWLEDGEMENT_HOLD_MS as HOLD_MS
from replicas.replica.clients.held_commands import Acknowledgements
from tests.replicas.replica.harness import TTL_MS, Group


@pytest.fixture(params=["leader", "follower"])
def here(request: pytest.FixtureRequest) -> tuple[Group, int, int]:
    """A group, one of its replicas, and the session of a client there that has taken the only item of a queue."""
    group = Group()
    leader = group.leader()
    number = leader if request.param == "leader" else next(one for one in group.replicas if one != leader)
    session = group.open(number, 7)
    group.attach(number, 7, session, "SimpleQueue")
    group.send(number, 7, wire.Call(session, 1, 1, 1, "put", (False, b"item", None, 1), False))
    group.send(number, 7, wire.Call(session, 0, 1, 1, "get", (False, 1), False))
    assert group.replies(7)[-1].value == b"item"
    return group, number, session


def items(group: Group) -> int:
    """The number of items in the queue after the session has ended."""
    group.pass_ms(TTL_MS + 1_000, step_ms=100)
    machine = group.replicas[group.leader()].machine
    assert not machine.sessions
    return sum(queue.summary()["size"] for queue in machine.registry.objects.values())


def applied(group: Group) -> int:
    return group.replicas[group.leader()].machine.applied


@pytest.mark.parametrize("said", [True, False])
def test_only_unacknowledged_item_is_requeued_at_session_end(here: tuple[Group, int, int], said: bool) -> None:
    """The getter's process exits at once. Without an acknowledgement, which released clients never send, the item may
    not have arrived, so it is requeued.
    """
    group, number, session = here
    if said:
        group.send(number, 7, wire.Acknowledge(session, ((0, 1),)))
    group.replicas[number].client_gone(7)
    group.deliver_all()
    assert items(group) == (0 if said else 1)


def test_acknowledgement_is_logged_after_a_short_delay(here: tuple[Group, int, int]) -> None:
    group, number, session = here
    group.send(number, 7, wire.Acknowledge(session, ((0, 1),)))
    group.pass_ms(2 * HOLD_MS + 40)
    group.isolate(number)
    group.pass_ms(3_000)
    assert items(group) == 0


@pytest.mark.parametrize("last", ["Close", "CloseAtEnd", "Keepalive"])
def test_acknowledgement_is_flushed_before_close_or_keepalive(here: tuple[Group, int, int], last: str) -> None:
    """Closing requeues unacknowledged items, and after a keepalive the client forgets its acknowledgements."""
    group, number, session = here
    group.send(number, 7, wire.Acknowledge(session, ((0, 1),)))
    group.send(number, 7, wire.Keepalive(session, 1) if last == "Keepalive" else getattr(wire, last)(session))
    if last == "CloseAtEnd":
        group.replicas[number].client_gone(7)
    group.deliver_all()
    machine = group.replicas[number].machine
    assert machine.sessions.unacknowledged(session, {0: 1}) == ()
    assert items(group) == 0


def test_next_call_on_slot_acknowledges_without_extra_entry(here: tuple[Group, int, int]) -> None:
    group, number, session = here
    before = applied(group)
    for index in range(2, 12):
        group.send(number, 7, wire.Acknowledge(session, ((0, index - 1),)))
        group.send(number, 7, wire.Call(session, 0, index, 1, "put", (False, b"item", None, 1), False))
    group.pass_ms(2 * HOLD_MS + 40)
    assert applied(group) == before + 10


def test_acknowledgements_of_one_client_share_one_entry(here: tuple[Group, int, int]) -> None:
    group, number, session = here
    for call_slot in range(2, 12):
        group.send(number, 7, wire.Call(session, call_slot, 1, 1, "put", (False, b"item", None, 1), False))
        group.send(number, 7, wire.Call(session, call_slot, 2, 1, "get", (False, 1), False))
    before = applied(group)
    for call_slot in range(2, 12):
        group.send(number, 7, wire.Acknowledge(session, ((call_slot, 2),)))
    group.pass_ms(2 * HOLD_MS + 40)
    assert applied(group) == before + 1
    assert group.replicas[number].machine.sessions.unacknowledged(session, dict.fromkeys(range(2, 12), 2)) == ()


def test_undo_after_acknowledgement_requeues_item(here: tuple[Group, int, int]) -> None:
    """Ctrl-C may arrive between the acknowledgement and the line that uses the item."""
    group, number, session = here
    group.send(number, 7, wire.Acknowledge(session, ((0, 1),)))
    group.send(number, 7, wire.Withdraw(session, 0, 1, True))
    group.pass_ms(2 * HOLD_MS + 40)
    heard = len(group.replies(7))
    group.send(number, 7, wire.Withdraw(session, 0, 1, True))
    group.pass_ms(40)
    assert len(group.replies(7)) > heard, "a missed reply is repeated"
    assert items(group) == 1


def test_acknowledgement_is_held_back_for_the_next_call(here: tuple[Group, int, int]) -> None:
    group, number, session = here
    group.pass_ms(2 * HOLD_MS)
    before = applied(group)
    group.send(number, 7, wire.Acknowledge(session, ((0, 1),)))
    group.pass_ms(HOLD_MS - 40)
    assert applied(group) == before


def test_withdrawal_cancels_the_acknowledgement(here: tuple[Group, int, int]) -> None:
    """The caller was interrupted before it could use the item, so the replica must not confirm its receipt later."""
    group, number, session = here
    group.send(number, 7, wire.Acknowledge(session, ((0, 1),)))
    group.held = {Accept}
    group.send(number, 7, wire.Withdraw(session, 0, 1, undo=True))
    group.send(number, 7, wire.Keepalive(session, 1))
    pending = [log_commands.codec.decode(body) for body in group.replicas[number].clients.pending]
    assert pending == [wire.Withdraw(session, 0, 1, undo=True)]


@pytest.mark.parametrize(("call_slots", "is_kept"), [(2, True), (3, False)])
def test_acknowledgements_are_held_for_no_more_call_slots_than_a_session_has(
    here: tuple[Group, int, int], monkeypatch: pytest.MonkeyPatch, call_slots: int, is_kept: bool
) -> None:
    monkeypatch.setattr("replicas.replica.clients.held_commands.LANES_PER_SESSION_MAX", 2)
    group, number, session = here
    held = Acknowledgements(now_ms=0)
    held.add(wire.Acknowledge(session, tuple((call_slot, 1) for call_slot in range(call_slots))))
    assert bool(held.take(session, group.replicas[number].machine)) == is_kept

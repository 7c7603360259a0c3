# SPDX-License-Identifier: Apache-2.0
"""Early releases: the leader replies once it has ordered a release, and delays it briefly to share a disk sync."""

from typing import Any

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.messages import Reply, Status
from replicas.paxos.messages import Accept, Accepted
from replicas.replica.clients import rounds
from replicas.replica.clients.held_commands import HOLD_MS, LATE_MS
from tests.replicas.replica.harness import Group

ANN, BOB = 7, 8


class Two(Group):
    """Ann holds "x" at the leader; Bob is attached to it, at the leader or at a follower."""

    def __init__(self, kind: str = "Lock", *arguments: Any, bob_follows: bool = False) -> None:
        super().__init__()
        self.leader_id = self.leader()
        self.core = self.replicas[self.leader_id]
        self.at = {ANN: self.leader_id, BOB: self.leader_id % 3 + 1 if bob_follows else self.leader_id}
        self.sessions = {who: self.open(at, who) for who, at in self.at.items()}
        self.call_slots = 0
        for who, at in self.at.items():
            self.attach(at, who, self.sessions[who], kind, *arguments)
        (granted,) = self.call(ANN, "acquire", True, 1)
        self.fence = granted[1][0] if kind == "RLock" else granted[1]

    def words(self, who: int, operation: str, *arguments: Any, tell: bool = False, handle: int = 1) -> wire.Call:
        self.call_slots += 1
        return wire.Call(self.sessions[who], self.call_slots, 1, handle, operation, arguments, tell)

    def call(self, who: int, operation: str, *arguments: Any, **more: Any) -> list[tuple[int, Any]]:
        """Makes a call, and returns the replies that arrive without the clock advancing."""
        call = self.words(who, operation, *arguments, **more)
        self.send(self.at[who], who, call)
        return self.heard(who, call.call_slot)

    def heard(self, who: int, call_slot: int) -> list[tuple[int, Any]]:
        return [(reply.status, reply.value) for reply in self.replies(who) if reply.call_slot == call_slot]

    def release(self) -> list[tuple[int, Any]]:
        return self.call(ANN, "release", self.fence, tell=True)

    def syncs(self) -> int:
        return sum(output.batch > 0 for output in self.outputs[self.leader_id])


EARLY, DONE = (Status.PARKED, (None,)), (Status.OK, None)


def test_release_shares_sync_with_next_command() -> None:
    two = Two()
    before = two.syncs()
    assert two.release() == [EARLY]
    assert two.syncs() == before
    assert two.call(ANN, "acquire", False, 1) == [(Status.OK, two.fence + 1)]
    assert two.heard(ANN, two.call_slots - 1) == [EARLY, DONE]
    assert two.syncs() == before + 1


def test_lone_release_is_proposed_after_delay() -> None:
    two = Two()
    two.release()
    assert two.core.wake_ms == two.now_ms + HOLD_MS
    assert not two.core.wants_iteration
    two.pass_ms(HOLD_MS - 1, step_ms=1)
    assert two.heard(ANN, two.call_slots) == [EARLY]
    two.pass_ms(1, step_ms=1)
    assert two.heard(ANN, two.call_slots) == [EARLY, DONE]


def test_later_release_does_not_extend_delay() -> None:
    two = Two("Semaphore", 2)
    two.call(ANN, "acquire", True, 1)
    two.call(ANN, "release", 1, two.sessions[ANN], tell=True)
    two.pass_ms(HOLD_MS - 1, step_ms=1)
    assert two.call(ANN, "release", 1, two.sessions[ANN], tell=True) == [EARLY]
    two.pass_ms(1, step_ms=1)
    assert two.heard(ANN, two.call_slots) == [EARLY, DONE]


def test_release_with_waiter_is_proposed_immediately() -> None:
    two = Two()
    assert two.call(BOB, "acquire", True, 1) == []
    two.pass_ms(HOLD_MS, step_ms=1)
    assert two.release() == [EARLY, DONE]
    assert two.heard(BOB, two.call_slots - 1) == [(Status.OK, two.fence + 1)]


def test_release_with_waiter_is_answered_once_if_no_sync_is_awaited() -> None:
    two = Two()
    two.call(BOB, "acquire", True, 1)
    two.pass_ms(HOLD_MS, step_ms=1)
    two.core.shell.applies_before_sync = True
    assert two.release() == [DONE]
    assert two.call(BOB, "release", two.fence + 1, tell=True) == [EARLY]


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_lock_handover_takes_one_sync(kind: str) -> None:
    """The releasing client acquires again at once, before its release is in the log."""
    two = Two(kind)
    two.call(BOB, "acquire", True, 1)
    two.call(BOB, "acquire", True, 2)
    two.pass_ms(HOLD_MS, step_ms=1)
    before = two.syncs()
    for index, (who, thread) in enumerate([(ANN, 1), (BOB, 1), (BOB, 2), (ANN, 1)]):
        hold = (two.fence + index, thread) if kind == "RLock" else (two.fence + index,)
        two.held = {Accept}
        assert two.call(who, "release", *hold, tell=True)[0][0] == Status.PARKED
        two.call(who, "acquire", True, thread)
        two.held = set()
        two.deliver_all()
    assert two.core.machine.fence == two.fence + 4
    assert two.syncs() == before + 4


def handed_on() -> tuple[Two, int]:
    """Hands the lock to Bob while Ann waits for it again. Returns the call slot of her release."""
    two = Two()
    two.call(BOB, "acquire", True, 1)
    two.call(ANN, "acquire", True, 2)
    two.pass_ms(HOLD_MS, step_ms=1)
    assert two.release() == [EARLY]
    assert two.replies(BOB)[-1].value == two.fence + 1
    return two, two.call_slots


def test_final_reply_is_sent_with_next_grant() -> None:
    two, release = handed_on()
    two.call(BOB, "release", two.fence + 1)
    assert two.replies(ANN)[-2:] == [Reply(release, 1, *DONE), Reply(release - 1, 1, Status.OK, two.fence + 2)]


def test_final_reply_is_sent_after_delay_without_grant() -> None:
    two, release = handed_on()
    assert two.core.wake_ms <= two.now_ms + LATE_MS
    two.pass_ms(LATE_MS, step_ms=1)
    assert two.heard(ANN, release) == [EARLY, DONE]


def test_contended_acquire_is_proposed_after_delay() -> None:
    two = Two()
    before = two.syncs()
    two.call(BOB, "acquire", True, 1)
    assert (two.syncs(), two.core.wake_ms) == (before, two.now_ms + HOLD_MS)
    two.pass_ms(HOLD_MS, step_ms=1)
    assert two.core.machine.sessions[two.sessions[BOB]].waits


def test_delayed_acquire_is_proposed_once_lock_is_free() -> None:
    two = Two()
    two.held = {Accept}
    two.call(ANN, "release", two.fence)
    two.call(BOB, "acquire", True, 1)
    two.held = set()
    two.deliver_all()
    assert two.heard(BOB, two.call_slots) or two.core.wake_ms == two.now_ms
    two.deliver_all()
    assert two.heard(BOB, two.call_slots) == [(Status.OK, two.fence + 1)]


@pytest.mark.parametrize(
    ("kind", "who", "arguments", "tell"),
    [
        ("Lock", BOB, (False, 1), False),
        ("Lock", BOB, (True, 1), True),
        ("Lock", BOB, (), False),
        ("RLock", ANN, (True, 1), False),
    ],
)
def test_acquire_with_immediate_reply_is_not_delayed(
    kind: str, who: int, arguments: tuple[Any, ...], tell: bool
) -> None:
    assert Two(kind).call(who, "acquire", *arguments, tell=tell)


def test_release_is_not_delayed_behind_in_flight_acquire() -> None:
    two = Two()
    two.held = {Accept}
    two.call(BOB, "acquire", True, 1)
    two.pass_ms(HOLD_MS, step_ms=1)
    assert two.release() == [EARLY]
    two.held = set()
    two.deliver_all()
    assert two.heard(BOB, two.call_slots - 1) or two.core.wake_ms == two.now_ms
    two.deliver_all()
    assert two.heard(BOB, two.call_slots - 1) == [(Status.OK, two.fence + 1)]


@pytest.mark.parametrize("bob_follows", [False, True])
def test_read_after_early_reply_sees_lock_free(bob_follows: bool) -> None:
    two = Two(bob_follows=bob_follows)
    assert two.release() == [EARLY]
    assert two.call(BOB, "locked") == [(Status.OK, False)]


@pytest.mark.parametrize("is_cut_off", [False, True])
def test_locks_query_sees_early_release_unless_leader_is_isolated(is_cut_off: bool) -> None:
    """A leader without a quorum answers from the state that it has."""
    two = Two()
    two.release()
    if is_cut_off:
        two.isolate(two.leader_id)
    two.send(two.leader_id, 9, wire.Query(1, "locks", ()))
    if is_cut_off:
        assert 9 not in two.received
        two.pass_ms(1000)
    (answer,) = two.received[9]
    assert any(shown["holders"] for shown in answer.value) == is_cut_off


def test_hand_over_flushes_delayed_release() -> None:
    two = Two()
    two.release()
    two.core.hand_over()
    assert two.core.take().persist


def test_client_without_opt_in_gets_only_final_reply() -> None:
    """Released clients do not opt in."""
    two = Two()
    assert two.call(ANN, "release", two.fence) == [DONE]


def test_follower_sends_no_early_reply() -> None:
    two = Two(bob_follows=True)
    two.release()
    ((_, fence),) = two.call(BOB, "acquire", True, 1)
    assert two.call(BOB, "release", fence, tell=True) == [DONE]


@pytest.mark.parametrize(
    ("kind", "who", "arguments", "status"),
    [
        (("Lock",), ANN, (99,), Status.ERROR),
        (("Lock",), ANN, (None,), Status.OK),
        (("Lock",), BOB, (1,), Status.ERROR),
        (("Lock",), ANN, (), Status.ERROR),
        (("RLock",), ANN, (1, 2), Status.ERROR),
        (("Semaphore", 1), ANN, (1,), Status.OK),
        (("Semaphore", 1), BOB, (1, BOB), Status.ERROR),
        (("BoundedSemaphore", 1), ANN, (2, ANN), Status.ERROR),
        (("BoundedSemaphore", 1), ANN, (0, ANN), Status.ERROR),
    ],
)
def test_release_without_own_hold_gets_no_early_reply(
    kind: tuple[Any, ...], who: int, arguments: tuple[Any, ...], status: Status
) -> None:
    """Such a release may fail, or may be a signal that the end of its session would not send."""
    two = Two(*kind)
    if "Semaphore" in kind[0] and len(arguments) == 2:
        arguments = (arguments[0], two.sessions[arguments[1]])
    assert [heard for heard, _ in two.call(who, "release", *arguments, tell=True)] == [status]


def test_only_outermost_rlock_release_gets_early_reply() -> None:
    two = Two("RLock")
    two.call(ANN, "acquire", True, 1)
    assert two.call(ANN, "release", two.fence, 1, tell=True) == [(Status.OK, 1)]
    assert two.call(ANN, "release", two.fence, 1, tell=True) == [(Status.PARKED, (0,))]


def test_notify_gets_early_reply_only_for_lock_holder() -> None:
    two = Two()
    for who in (ANN, BOB):
        two.send(
            two.leader_id,
            who,
            wire.Attach(two.sessions[who], 2, "test", "c", "Condition", ("test", "x", "Lock"), 0, True),
        )
    ((status, _),) = two.call(BOB, "notify", 1, 1, 1, None, tell=True, handle=2)
    assert status == Status.ERROR
    assert two.call(ANN, "notify", 1, 1, 1, two.fence, tell=True, handle=2) == [EARLY]


def test_early_answered_release_can_fail_after_in_flight_release() -> None:
    two = Two()
    forced = two.words(ANN, "release", None)
    two.core.on_client_message(ANN, forced, codec.encode(forced))
    assert two.release() == [EARLY, (Status.ERROR, ("runtime", "release unlocked lock", ()))]


def test_early_replies_per_client_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rounds, "EARLY_MAX", 1)
    two = Two("Semaphore", 2)
    two.call(ANN, "acquire", True, 1)
    assert two.call(ANN, "release", 1, two.sessions[ANN], tell=True) == [EARLY]
    assert two.call(ANN, "release", 1, two.sessions[ANN], tell=True) == [DONE]


def test_duplicate_release_is_not_delayed_twice() -> None:
    two = Two()
    two.release()
    two.send(two.leader_id, ANN, wire.Call(two.sessions[ANN], two.call_slots, 1, 1, "release", (two.fence,), True))
    assert two.call(BOB, "acquire", False, 1) == [(Status.OK, two.fence + 1)]
    assert Reply(two.call_slots - 1, 1, *DONE) in two.replies(ANN)


def test_second_release_of_same_hold_gets_error_not_early_reply() -> None:
    """The caller must get its RuntimeError, and `on_lost` must not be called."""
    two = Two()
    assert two.release() == [EARLY]
    assert two.release() == [(Status.ERROR, ("runtime", "release unlocked lock", ()))]


def test_duplicate_inner_rlock_release_gets_no_early_reply() -> None:
    """The duplicate is checked against the state after the original, in which it looks like the outermost release."""
    two = Two("RLock")
    two.call(ANN, "acquire", True, 1)
    inner = two.words(ANN, "release", two.fence, 1, tell=True)
    two.send(two.leader_id, ANN, inner)
    two.send(two.leader_id, ANN, inner)
    assert set(two.heard(ANN, inner.call_slot)) == {(Status.OK, 1)}


def test_release_gets_no_early_reply_once_its_session_is_expiring() -> None:
    """The lock is lost, and its holder must learn that."""
    two = Two()
    two.held = {Accept}
    two.core._leader.queued.append(two.core._context.leadership._expire(two.sessions[ANN]))
    assert two.release() == []


def test_keepalive_leaves_a_delayed_release_alone() -> None:
    two = Two()
    two.release()
    two.send(two.leader_id, ANN, wire.Keepalive(two.sessions[ANN], 1))
    assert wire.Alive(two.sessions[ANN], 1) in two.received[ANN]
    assert two.heard(ANN, two.call_slots) == [EARLY]


def test_release_gets_no_early_reply_from_a_leader_that_does_not_serve_yet() -> None:
    """Its state may lack the last entries of its predecessor."""
    two = Two(bob_follows=True)
    two.call(ANN, "release", two.fence)
    ((_, fence),) = two.call(BOB, "acquire", True, 1)
    two.pass_ms(200)
    two.held = {Accepted}
    two.core.paxos.hand_over(two.at[BOB])
    two.deliver_all()
    assert two.replicas[two.at[BOB]].paxos.leads
    assert two.call(BOB, "release", fence, tell=True) == []
    two.held = set()
    two.deliver_all()
    assert two.heard(BOB, two.call_slots) == [DONE]


def test_final_reply_is_due_after_its_delay() -> None:
    two, _ = handed_on()
    two.core.tick(two.now_ms + LATE_MS - 1)
    two.deliver_all()
    assert not two.core.due
    two.core.tick(two.now_ms + LATE_MS)
    assert two.core.due


def test_release_of_a_client_that_has_gone_hands_the_lock_on() -> None:
    two = Two()
    two.call(BOB, "acquire", True, 1)
    two.pass_ms(HOLD_MS, step_ms=1)
    two.held = {Accept}
    assert two.release() == [EARLY]
    two.core.client_gone(ANN)
    two.held = set()
    two.deliver_all()
    assert (two.replies(BOB)[-1].value, two.core.clients.connections) == (two.fence + 1, (BOB,))


def test_replica_is_due_while_a_query_waits_for_a_release() -> None:
    """The end of the wait may cause no other work."""
    two = Two()
    two.release()
    two.isolate(two.leader_id)
    two.send(two.leader_id, 9, wire.Query(1, "locks", ()))
    assert two.core.due


def test_former_leader_sleeps_although_it_was_holding_a_release() -> None:
    two = Two()
    two.release()
    two.isolate(two.leader_id)
    two.core.paxos.hand_over()
    two.core.check_leader()
    two.deliver_all()
    assert not two.core.paxos.leads
    assert two.core.wake_ms == two.core.paxos.wake_ms
    assert not two.core.due, "the release is left to the next leader"

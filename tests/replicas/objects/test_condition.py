# SPDX-License-Identifier: Apache-2.0
"""Replicated Condition: waiting, notifying, and passing on the notifies of ended sessions."""

import pytest

from dthreading.errors import LockLost, ObjectMismatch
from dthreading.wire.messages import Call, Lifetime
from replicas.machine.log_commands import Delete
from replicas.objects.base import Blockers
from tests.replicas.machine.harness import PARKED, Bench, Client


class Guarded:
    """A client's lock and condition."""

    def __init__(self, client: Client, kind: str = "RLock", lifetime: int = Lifetime.NAMED) -> None:
        self.client = client
        self.lock = client.attach(kind, "l", lifetime=lifetime)
        self.condition = client.attach("Condition", "c", "n", "l", kind)

    def acquire(self, thread: int = 1) -> int:
        answer = self.lock.acquire(True, thread)
        return answer[0] if isinstance(answer, tuple) else answer

    def release(self, thread: int = 1) -> None:
        self.lock.release(*((None, thread) if self.lock.holder() and self.kind == "RLock" else (None,)))

    @property
    def kind(self) -> str:
        return self.condition.client.bench.object("c").arguments[2]

    def wait(self, thread: int = 1):
        return self.condition.parked("wait", self.lock.number, thread, None)

    def notify(self, n: int = 1, thread: int = 1) -> None:
        self.condition.notify(self.lock.number, thread, n, None)


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_condition_wait_releases_and_reacquires_lock(ann: Client, bob: Client, kind: str) -> None:
    """`wait` is one command, and its reply carries the fence of the new hold."""
    a, b = Guarded(ann, kind), Guarded(bob, kind)
    old = a.acquire()
    waiting = a.wait()
    b.acquire()
    b.notify()
    assert waiting.outcome() is PARKED
    b.release()
    notified, fence = waiting.outcome()
    assert notified is True
    assert fence > old
    assert a.lock.holder()[:3] == (ann.id, 1, fence)


def test_condition_wait_restores_rlock_depth(ann: Client, bob: Client) -> None:
    a, b = Guarded(ann), Guarded(bob)
    for _ in range(3):
        a.acquire()
    waiting = a.wait()
    b.acquire()
    b.notify()
    b.release()
    assert a.lock.holder() == (ann.id, 1, waiting.outcome()[1], 3)


def test_condition_wait_is_not_woken_by_lock_release(ann: Client, bob: Client) -> None:
    a, b = Guarded(ann), Guarded(bob)
    a.acquire()
    waiting = a.wait()
    b.acquire()
    b.release()
    assert waiting.outcome() is PARKED
    assert a.condition.waiters() == 1


def test_condition_wait_and_notify_require_the_lock(ann: Client, bob: Client) -> None:
    """As in the standard library, the calling thread must own an RLock, while a Lock only has to be locked."""
    a, b = Guarded(ann), Guarded(bob)
    for action, text in ((a.wait, "cannot wait on un-acquired lock"), (a.notify, "cannot notify on un-acquired lock")):
        with pytest.raises(RuntimeError, match=text):
            action()
        b.acquire()
        with pytest.raises(RuntimeError, match=text):
            action()
        b.release()


def test_condition_on_unnamed_lock_accepts_any_holder(ann: Client, bob: Client) -> None:
    a, b = Guarded(ann, "Lock", Lifetime.AUTOMATIC), Guarded(bob, "Lock", Lifetime.AUTOMATIC)
    b.acquire()
    a.notify()
    waiting = a.wait()
    assert waiting.waits
    assert a.lock.locked() is False


def test_condition_call_with_stale_fence_raises_lock_lost(bench: Bench, ann: Client, bob: Client) -> None:
    fence = Guarded(ann).acquire()
    bench.expire(ann)
    a = Guarded(bench.open("again"))
    Guarded(bob).acquire()
    for operation in (("wait", a.lock.number, 1, fence), ("notify", a.lock.number, 1, 1, fence)):
        with pytest.raises(LockLost):
            a.client.call(a.condition.number, *operation)


def test_condition_call_with_wrong_lock_raises_object_mismatch(ann: Client) -> None:
    a = Guarded(ann)
    other = ann.attach("RLock", "other")
    other.acquire(True, 1)
    with pytest.raises(ObjectMismatch):
        a.condition.wait(other.number, 1, None)
    with pytest.raises(ObjectMismatch):
        a.condition.notify(a.condition.number, 1, 1, None)


def test_notify_wakes_n_waiters_in_fifo_order(bench: Bench, ann: Client) -> None:
    """A count of -1 wakes all waiters, and 0 wakes none."""
    boss = Guarded(ann)
    others = [Guarded(bench.open(f"client {n}")) for n in range(5)]
    waiting = []
    for other in others:
        other.acquire()
        waiting.append(other.wait())
    boss.acquire()
    boss.notify(0)
    assert boss.condition.waiters() == 5
    boss.notify(2)
    assert boss.condition.waiters() == 3
    boss.notify(-1)
    assert boss.condition.waiters() == 0
    boss.release()
    for other, one in zip(others, waiting, strict=True):
        assert one.outcome()[0] is True
        other.release()
    assert boss.lock.locked() is False


@pytest.mark.parametrize("heard", range(4))
def test_every_unacknowledged_notify_passes_on_at_session_end(
    ann: Client, bob: Client, bench: Bench, heard: int
) -> None:
    """Notifies that a thread has acknowledged are not passed on."""
    boss, other, victim = Guarded(ann), Guarded(bob), Guarded(bench.open("victim"))
    waiting = []
    for thread in (1, 2, 3):
        victim.acquire(thread)
        waiting.append(victim.wait(thread))
    boss.acquire()
    boss.notify(3)
    boss.release()
    for thread, one in enumerate(waiting, 1):
        assert one.outcome()[0] is True
        victim.release(thread)
    for thread in (1, 2, 3):
        other.acquire(thread)
        other.wait(thread)
    for one in waiting[:heard]:
        victim.client.acknowledge(one.call)
    assert boss.condition.waiters() == 3
    victim.client.close()
    assert boss.condition.waiters() == heard


def test_condition_wait_timeout_reacquires_lock(ann: Client, bob: Client) -> None:
    a, b = Guarded(ann), Guarded(bob)
    a.acquire()
    waiting = a.wait()
    b.acquire()
    assert waiting.withdraw() is PARKED
    b.notify()  # no waiter is left to be notified
    b.release()
    assert waiting.outcome()[0] is False
    assert a.lock.holder()[0] == ann.id


def test_notify_before_timeout_counts(ann: Client, bob: Client) -> None:
    """The waiter was notified, and then timed out in the lock's queue."""
    a, b = Guarded(ann), Guarded(bob)
    a.acquire()
    waiting = a.wait()
    b.acquire()
    b.notify()
    assert waiting.withdraw() is PARKED
    b.release()
    assert waiting.outcome()[0] is True


@pytest.mark.parametrize("how", ["expire", "close", "undo", "reuse"])
def test_notify_passes_on_when_notified_waiter_leaves(bench: Bench, ann: Client, bob: Client, how: str) -> None:
    boss, dying, heir = Guarded(bench.open("boss")), Guarded(ann), Guarded(bob)
    dying.acquire()
    doomed = dying.wait()
    heir.acquire()
    waiting = heir.wait()
    boss.acquire()
    boss.notify()
    match how:
        case "expire":
            bench.expire(ann)
        case "close":
            ann.close()
        case "undo":
            with pytest.raises(RuntimeError):
                doomed.withdraw(undo=True)
        case _:
            ann.call(dying.lock.number, "locked", call_slot=doomed.call[0])
    boss.release()
    assert waiting.outcome()[0] is True


def test_passed_on_notify_skips_waiters_of_ending_session(bench: Bench, ann: Client, bob: Client) -> None:
    boss, dying, heir = Guarded(bench.open("boss")), Guarded(ann), Guarded(bob)
    dying.acquire(1)
    dying.wait(1)
    dying.acquire(2)
    dying.wait(2)
    heir.acquire()
    waiting = heir.wait()
    boss.acquire()
    boss.notify()
    bench.expire(ann)
    boss.release()
    assert waiting.outcome()[0] is True


def test_unacknowledged_notify_passes_on_after_lock_was_granted(bench: Bench, ann: Client, bob: Client) -> None:
    """The waiter's process may have died before the notify, and its session still gets the lock."""
    boss, victim, other = Guarded(bench.open("boss")), Guarded(ann), Guarded(bob)
    victim.acquire()
    waiting = victim.wait()
    other.acquire()
    survivor = other.wait()
    boss.acquire()
    boss.notify()
    boss.release()
    assert waiting.outcome()[0] is True
    bench.expire(ann)
    assert survivor.outcome()[0] is True
    assert other.lock.holder()[0] == bob.id


@pytest.mark.parametrize("how", ["acknowledged", "its call slot is used again"])
def test_acknowledged_notify_does_not_pass_on(bench: Bench, ann: Client, bob: Client, how: str) -> None:
    boss, first, other = Guarded(bench.open("boss")), Guarded(ann), Guarded(bob)
    first.acquire()
    waiting = first.wait()
    other.acquire()
    survivor = other.wait()
    boss.acquire()
    boss.notify()
    boss.release()
    if how == "acknowledged":
        ann.acknowledge(waiting.call)
    else:
        first.client.call(first.condition.number, "waiters", call_slot=waiting.call[0])
    assert bench.object("c").is_initial()
    bench.expire(ann)
    assert survivor.outcome() is PARKED


def test_only_a_notify_of_the_holder_is_predicted_to_succeed(bench: Bench, ann: Client, bob: Client) -> None:
    """The leader sends a predicted answer before the call is in the log."""
    a, b = Guarded(ann, "Lock"), Guarded(bob, "Lock")
    fence = a.acquire()

    def is_predicted(user: Guarded, operation: str, *arguments: object) -> bool:
        call = Call(user.client.id, 99, 1, user.condition.number, operation, (user.lock.number, *arguments), True)
        return bench.machine.predict_answer(call) is not None

    assert is_predicted(a, "notify", 1, 1, fence)
    assert not is_predicted(a, "notify", 1, 1, fence + 1)
    assert not is_predicted(b, "notify", 1, 1, fence)
    assert not is_predicted(a, "wait", 1, fence)
    a.release()
    assert not is_predicted(a, "notify", 1, 1, fence)


def test_waiter_is_blocked_by_the_holder_of_the_lock(bench: Bench, ann: Client, bob: Client) -> None:
    a, b = Guarded(ann), Guarded(bob)
    a.acquire()
    a.wait()
    (waiter,) = bench.machine.sessions[ann.id].waits.values()
    assert bench.object("c").blockers(waiter) == Blockers()
    b.acquire(thread=2)
    assert bench.object("c").blockers(waiter) == Blockers(threads=((bob.id, 2),))
    bench.do(Delete("n", "l"))
    assert bench.object("c").blockers(waiter) == Blockers()


def test_condition_refuses_a_lock_of_its_name_but_of_another_kind(ann: Client) -> None:
    lock = ann.attach("Lock", "l")
    condition = ann.attach("Condition", "c", "n", "l", "RLock")
    lock.acquire(True, 1)
    with pytest.raises(ObjectMismatch):
        condition.notify(lock.number, 1, 1, None)


def test_condition_refuses_an_object_that_is_no_lock(ann: Client) -> None:
    event, condition = ann.attach("Event", "e"), ann.attach("Condition", "c", "n", "e", "Event")
    with pytest.raises(ObjectMismatch):
        condition.notify(event.number, 1, 1, None)

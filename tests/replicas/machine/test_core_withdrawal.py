# SPDX-License-Identifier: Apache-2.0
"""The outcome of each kind of call when it is withdrawn or its session ends."""

from queue import Empty, Full
from threading import BrokenBarrierError
from typing import Any

import pytest

from replicas.machine.log_commands import Delete
from tests.replicas.machine.harness import Bench, Client, Handle, Pending

ACQUIRES: list[tuple[str, tuple[Any, ...], tuple[Any, ...]]] = [
    ("Lock", (), (True, 1)),
    ("RLock", (), (True, 1)),
    ("Semaphore", (1,), (True,)),
    ("BoundedSemaphore", (1,), (True,)),
]


def free_again(handle: Handle, arguments: tuple[Any, ...]) -> bool:
    return handle.acquire(False, *arguments[1:]) is not False


@pytest.mark.parametrize(("kind", "arguments", "call"), ACQUIRES)
@pytest.mark.parametrize("undo", [False, True])
def test_withdraw_of_parked_acquire_leaves_wait_queue(
    ann: Client, bob: Client, kind: str, arguments: Any, call: Any, undo: bool
) -> None:
    holding, other = ann.attach(kind, "x", *arguments), bob.attach(kind, "x", *arguments)
    holding.acquire(*call)
    held = ann.last
    waiting = other.parked("acquire", *call)
    if undo:
        with pytest.raises(RuntimeError):
            waiting.withdraw(undo=True)
    else:
        assert waiting.withdraw() is False
    with pytest.raises(RuntimeError):
        ann.withdraw(held, undo=True)
    assert free_again(holding, call)


@pytest.mark.parametrize(("kind", "arguments", "call"), ACQUIRES)
def test_granted_acquire_survives_withdraw_but_not_undo(
    bench: Bench, ann: Client, bob: Client, kind: str, arguments: Any, call: Any
) -> None:
    """An undo passes the lock to the next waiter. A plain withdrawal reports the grant and keeps it."""
    holding, other = ann.attach(kind, "x", *arguments), bob.attach(kind, "x", *arguments)
    answer = holding.acquire(*call)
    held = ann.last
    assert ann.withdraw(held) == answer
    waiting = other.parked("acquire", *call)
    with pytest.raises(RuntimeError):
        ann.withdraw(held, undo=True)
    assert waiting.outcome()
    assert bench.object("x").holders() == (bob.id,)


@pytest.mark.parametrize(("kind", "arguments", "call"), ACQUIRES)
@pytest.mark.parametrize("how", ["close", "expire"])
def test_session_end_passes_hold_to_another_session(
    bench: Bench, ann: Client, bob: Client, kind: str, arguments: Any, call: Any, how: str
) -> None:
    """The lock skips a waiting thread of the ended session, and goes to the next client."""
    holding, other = ann.attach(kind, "x", *arguments), bob.attach(kind, "x", *arguments)
    holding.acquire(*call)
    second_call = (*call[:1], 2) if len(call) > 1 else call
    holding.parked("acquire", *second_call)
    waiting = other.parked("acquire", *call)
    effects = ann.close() if how == "close" else bench.expire(ann)
    assert list(effects.ended) == [ann.id]
    assert waiting.outcome()
    assert bench.object("x").holders() == (bob.id,)
    assert not bench.object("x").waiting


def test_waiter_of_ended_session_is_skipped(bench: Bench, ann: Client, bob: Client) -> None:
    carol = bench.open("carol")
    first, second, third = (one.attach("Lock", "x") for one in (ann, bob, carol))
    fence = first.acquire(True, 1)
    second.parked("acquire", True, 1)
    waiting = third.parked("acquire", True, 1)
    bench.expire(bob)
    first.release(fence)
    assert waiting.outcome() > fence


class Waiting:
    """A condition's waiter, and a second client with the same lock."""

    def __init__(self, bench: Bench) -> None:
        self.ann, self.bob = bench.open("ann"), bench.open("bob")
        self.locks = [one.attach("RLock", "l") for one in (self.ann, self.bob)]
        self.conditions = [one.attach("Condition", "c", "n", "l", "RLock") for one in (self.ann, self.bob)]
        self.locks[0].acquire(True, 1)
        self.wait: Pending = self.conditions[0].parked("wait", self.locks[0].number, 1, None)

    def notify(self) -> None:
        self.locks[1].acquire(True, 1)
        self.conditions[1].notify(self.locks[1].number, 1, 1, None)
        self.locks[1].release(None, 1)


def test_withdraw_of_parked_condition_wait_reacquires_lock(bench: Bench) -> None:
    """The waiter moves to the lock's queue and returns once it holds the lock, which is free here."""
    waiting = Waiting(bench)
    assert waiting.wait.withdraw()[0] is False
    assert bench.object("l").owner == waiting.ann.id


def test_withdraw_of_granted_condition_wait_keeps_lock(bench: Bench) -> None:
    """This holds with or without undo: `wait` always returns with the lock held."""
    waiting = Waiting(bench)
    waiting.notify()
    answer = waiting.wait.outcome()
    assert answer[0] is True
    assert waiting.wait.withdraw() == answer
    assert waiting.wait.withdraw(undo=True) == answer
    assert bench.object("l").owner == waiting.ann.id


def test_session_end_removes_condition_waiter(bench: Bench) -> None:
    """The waiter leaves either queue, and a lock that it had reacquired is passed on."""
    waiting = Waiting(bench)
    bench.expire(waiting.ann)
    assert not bench.object("c").waiting
    other = Waiting(bench)
    other.notify()
    next_one = waiting.locks[1].parked("acquire", True, 1)
    bench.expire(other.ann)
    assert next_one.outcome()


def test_end_of_a_notified_waiter_does_not_change_a_snapshot_in_progress(bench: Bench) -> None:
    """It leaves the queue of the lock, which is not the object that it has called."""
    waiting = Waiting(bench)
    waiting.locks[1].acquire(True, 1)
    waiting.conditions[1].notify(waiting.locks[1].number, 1, 1, None)
    before, writer = bench.machine.dump(), bench.machine.snapshot()
    bench.expire(waiting.ann)
    assert b"".join(iter(lambda: writer.step(1000), b"")) == before


def test_waiter_of_a_deleted_condition_no_longer_keeps_its_lock(bench: Bench) -> None:
    waiting = Waiting(bench)
    bench.do(Delete("n", "c"))
    for lock in waiting.locks:
        lock.detach()
    assert bench.object("l") is None


def test_queue_put_on_withdraw_and_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    """A withdrawn parked put raises Full, a completed one stays, and a parked one of an ended session adds nothing."""
    queue, other = ann.attach("Queue", "q", 1, False), bob.attach("Queue", "q", 1, False)
    assert queue.put(True, b"a") is None
    assert ann.withdraw(ann.last) is None
    assert ann.withdraw(ann.last, undo=True) is None
    waiting = queue.parked("put", True, b"b")
    with pytest.raises(Full):
        waiting.withdraw()
    queue.parked("put", True, b"c")
    bench.expire(ann)
    assert other.get(False) == b"a"
    with pytest.raises(Empty):
        other.get(False)


def test_queue_get_on_withdraw_and_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    """A withdrawn parked get raises Empty. A delivered item is requeued on undo, or when the session ends."""
    queue, other = ann.attach("Queue", "q", 0, False), bob.attach("Queue", "q", 0, False)
    waiting = queue.parked("get", True)
    with pytest.raises(Empty):
        waiting.withdraw()
    other.put(True, b"a")
    other.put(True, b"b")
    assert queue.get(True) == b"a"
    assert ann.withdraw(ann.last) == b"a"
    with pytest.raises(RuntimeError):
        ann.withdraw(ann.last, undo=True)
    assert queue.get(True) == b"a"
    bench.expire(ann)
    assert [other.get(False), other.get(False)] == [b"a", b"b"]


@pytest.mark.parametrize("operation", [("Semaphore", (0,), "release", (1,)), ("Event", (), "set", ())])
def test_semaphore_release_and_event_set_cannot_be_undone(
    bench: Bench, ann: Client, bob: Client, operation: Any
) -> None:
    """A withdrawal only repeats the reply, and the end of the session changes nothing either."""
    kind, arguments, name, call = operation
    assert ann.call(ann.attach(kind, "x", *arguments).number, name, *call) is None
    assert ann.withdraw(ann.last, undo=True) is None
    bench.expire(ann)
    other = bob.attach(kind, "x", *arguments)
    assert (other.value() == 1) if kind == "Semaphore" else other.is_set()


def test_lock_release_cannot_be_undone(bench: Bench, ann: Client) -> None:
    lock = ann.attach("Lock", "x")
    lock.release(lock.acquire(True, 1, call_slot=0), call_slot=0)
    assert ann.withdraw(ann.last, undo=True) is None
    assert bench.object("x").owner is None


def test_barrier_wait_on_withdraw_and_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    """Withdrawing a parked wait breaks the barrier, as does the end of its session. A completed wait
    keeps its index.
    """
    barrier, other = ann.attach("Barrier", "b", 2), bob.attach("Barrier", "b", 2)
    first = barrier.parked("wait", False)
    other.wait(False)
    assert first.withdraw() == (0, False)
    waiting = barrier.parked("wait", False)
    with pytest.raises(BrokenBarrierError):
        waiting.withdraw()
    other.reset()
    again = other.parked("wait", False)
    bench.expire(bob)
    assert barrier.state() == (2, 0, True)
    assert again.client.id not in bench.machine.sessions


@pytest.mark.parametrize("undo", [False, True])
def test_event_wait_on_withdraw_and_session_end(bench: Bench, ann: Client, bob: Client, undo: bool) -> None:
    event = ann.attach("Event", "e")
    waiting = event.parked("wait")
    if undo:
        with pytest.raises(RuntimeError):
            waiting.withdraw(undo=True)
    else:
        assert waiting.withdraw() is False
    bob.attach("Event", "e").parked("wait")
    bench.expire(bob)
    assert not bench.object("e").waiting


def test_session_end_cancels_waits_before_releasing_holds(bench: Bench, ann: Client, bob: Client) -> None:
    """Across objects: what its first thread holds must not be granted to its second, in whichever order they stand."""
    names = "abcd"
    mine = [ann.attach("Lock", name) for name in names]
    theirs = [bob.attach("Lock", name) for name in names]
    for lock in mine:
        lock.acquire(True, 1)
    for lock in mine:
        lock.parked("acquire", True, 2)
    waiting = [lock.parked("acquire", True, 3) for lock in theirs]
    bench.expire(ann)
    assert [bench.object(name).owner for name in names] == [bob.id] * 4
    fences = [one.outcome() for one in waiting]
    assert fences == sorted(fences)

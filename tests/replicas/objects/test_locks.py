# SPDX-License-Identifier: Apache-2.0
"""Replicated Lock and RLock: exclusion, FIFO order and fences."""

import threading

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dthreading.errors import LockLost
from dthreading.wire.messages import Lifetime
from tests.histories import histories
from tests.replicas.machine.harness import PARKED, Bench, Client


def test_acquire_returns_increasing_fences(ann: Client, bob: Client) -> None:
    """All locks share one counter of fences."""
    first = ann.attach("Lock", "a").acquire(True, 1)
    other = bob.attach("Lock", "b").acquire(False, 1)
    assert 0 < first < other


def test_acquire_of_held_lock_fails_or_waits(ann: Client, bob: Client) -> None:
    lock, same = ann.attach("Lock", "a"), bob.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    assert same.acquire(False, 1) is False
    waiting = same.parked("acquire", True, 1)
    assert lock.release(fence) is None
    assert waiting.outcome() > fence


def test_waiters_are_granted_in_fifo_order(bench: Bench, ann: Client) -> None:
    """The order is that of the log, across clients and threads."""
    lock = ann.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    others = [bench.open(f"client {n}").attach("Lock", "a") for n in range(5)]
    waiting = [other.parked("acquire", True, 1) for other in others]
    for position, other in enumerate(others):
        (lock if position == 0 else others[position - 1]).release(fence)
        fence = waiting[position].outcome()
        assert not any(later.outcome() is not PARKED for later in waiting[position + 1 :])
        assert other.holder()[:3] == (other.client.id, 1, fence)


def test_release_of_unheld_lock_raises_stdlib_error(ann: Client) -> None:
    """The message is the standard library's too."""
    lock, rlock = ann.attach("Lock", "a"), ann.attach("RLock", "b")
    with pytest.raises(RuntimeError, match=_text_of(threading.Lock().release)):
        lock.release(None)
    with pytest.raises(RuntimeError, match=_text_of(threading.RLock().release)):
        rlock.release(None, 1)


def _text_of(action: object) -> str:
    try:
        action()  # type: ignore[operator]
    except RuntimeError as error:
        return str(error)
    raise AssertionError


@pytest.mark.parametrize("lifetime", [Lifetime.AUTOMATIC, Lifetime.PRIVATE])
def test_release_of_unnamed_lock_works_from_any_session(ann: Client, bob: Client, lifetime: int) -> None:
    """A process that has no record of acquiring the lock sends no fence."""
    ann.attach("Lock", "a", lifetime=lifetime).acquire(True, 1)
    lock = bob.attach("Lock", "a", lifetime=lifetime)
    lock.release(None)
    assert lock.locked() is False


def test_release_with_stale_fence_raises_lock_lost(bench: Bench, ann: Client, bob: Client) -> None:
    """However the former holder lost the lock, the new holder keeps it."""
    fence = ann.attach("Lock", "a").acquire(True, 1)
    lock = bob.attach("Lock", "a")
    bench.expire(ann)
    again = bench.open("ann again").attach("Lock", "a")
    with pytest.raises(LockLost):
        again.release(fence)  # the lock is free, but this hold was still lost
    held = lock.acquire(True, 1)
    with pytest.raises(LockLost):
        again.release(fence)
    assert lock.holder()[2] == held


def test_double_release_raises_runtime_error_not_lock_lost(ann: Client) -> None:
    """Two threads of one process release the same hold, which is a programming error."""
    lock = ann.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    lock.release(fence)
    with pytest.raises(RuntimeError, match="release unlocked lock") as caught:
        lock.release(fence)
    assert not isinstance(caught.value, LockLost)


def test_rlock_is_owned_by_session_and_thread(ann: Client, bob: Client) -> None:
    """Threads that share a proxy do not share ownership, nor do equal thread tokens of different sessions."""
    rlock, other = ann.attach("RLock", "a"), bob.attach("RLock", "a")
    fence, depth = rlock.acquire(True, 1)
    assert depth == 1
    assert rlock.acquire(True, 1) == (fence, 2)
    assert rlock.acquire(False, 2) is False
    assert other.acquire(False, 1) is False
    with pytest.raises(RuntimeError, match="cannot release un-acquired lock"):
        rlock.release(fence, 2)
    sibling = rlock.parked("acquire", True, 2)
    assert rlock.release(fence, 1) == 1
    assert sibling.outcome() is PARKED
    assert rlock.release(fence, 1) == 0
    assert sibling.outcome()[1] == 1


def test_rlock_release_save_and_acquire_restore_keep_depth(ann: Client) -> None:
    """The restored hold has a new fence."""
    rlock = ann.attach("RLock", "a")
    fence, _ = rlock.acquire(True, 1)
    rlock.acquire(True, 1)
    waiting = rlock.parked("acquire", True, 2)
    assert rlock.release_save(1) == (2, fence)
    restoring = rlock.parked("acquire_restore", 1, 2)
    rlock.release(waiting.outcome()[0], 2)
    assert restoring.outcome() > fence
    assert rlock.holder() == (ann.id, 1, restoring.outcome(), 2)
    with pytest.raises(RuntimeError):
        rlock.acquire_restore(1, 1)
    with pytest.raises(ValueError, match="depth"):
        rlock.acquire_restore(2, 0)


@pytest.mark.parametrize(
    ("operation", "arguments"),
    [("acquire", ()), ("acquire", (1, 1)), ("acquire", (True, "x")), ("acquire", (True, 1, 1)), ("_take", (1, 1, 1)),
     ("release", ("1",)), ("__init__", ()), ("session_ended", (1,)), ("undo", ()), ("dump", ())],
)  # fmt: skip
def test_unknown_operation_or_bad_arguments_raise_type_error(
    ann: Client, operation: str, arguments: tuple[object, ...]
) -> None:
    """The error goes to the caller, and the object is unaffected."""
    lock = ann.attach("Lock", "a")
    with pytest.raises(TypeError):
        ann.call(lock.number, operation, *arguments)
    assert lock.acquire(True, 1)


STEPS = histories(
    st.tuples(
        st.sampled_from(["acquire", "try", "release", "withdraw", "undo", "end"]), st.integers(0, 2), st.integers(0, 1)
    ),
    60,
)


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(STEPS, st.booleans())
def test_lock_matches_model(steps: list[tuple[str, int, int]], reentrant: bool) -> None:
    """The model is a list of waiters, and a holder with a depth."""
    bench = Bench()
    bench.leads()
    kind = "RLock" if reentrant else "Lock"
    handles = [bench.open(f"client {n}").attach(kind, "l") for n in range(3)]
    holder: tuple[int, int] | None = None
    depth = 0
    line: list[tuple[int, int]] = []
    pending: dict[tuple[int, int], object] = {}
    granted: dict[tuple[int, int], tuple[int, int]] = {}

    def pass_on() -> None:
        nonlocal holder, depth
        holder, depth = (line.pop(0), 1) if line else (None, 0)
        if holder:
            granted[holder] = pending.pop(holder).call  # type: ignore[attr-defined]

    for action, client, thread in steps:
        me, handle = (client, thread), handles[client]
        match action:
            case "acquire" | "try" if me not in pending:
                if holder is None or (reentrant and holder == me):
                    answer = handle.acquire(action == "acquire", thread)
                    holder, depth = me, depth + 1
                    granted[me] = handle.client.last
                    assert (answer[1] if reentrant else 1) == depth
                elif action == "try":
                    assert handle.acquire(False, thread) is False
                else:
                    pending[me] = handle.parked("acquire", True, thread)
                    line.append(me)
            case "release" if me not in pending:
                if holder is None or holder[0] != client or (reentrant and holder != me):
                    with pytest.raises(RuntimeError):
                        handle.release(*((None, thread) if reentrant else (None,)))
                else:
                    handle.release(*((None, thread) if reentrant else (None,)))
                    depth -= 1
                    if not depth:
                        pass_on()
            case "withdraw" if me in pending:
                assert pending.pop(me).withdraw() is False  # type: ignore[attr-defined]
                line.remove(me)
            case "undo" if me in pending:
                with pytest.raises(RuntimeError):
                    pending.pop(me).withdraw(undo=True)  # type: ignore[attr-defined]
                line.remove(me)
            case "undo" if me == holder and granted.get(me):
                with pytest.raises(RuntimeError):
                    handle.client.withdraw(granted.pop(me), undo=True)
                depth -= 1
                if not depth:
                    pass_on()
            case "end":
                handle.client.close()
                for gone in [one for one in line if one[0] == client]:
                    line.remove(gone)
                    del pending[gone]
                for gone in [one for one in granted if one[0] == client]:
                    del granted[gone]
                if holder is not None and holder[0] == client:
                    pass_on()
                handles[client] = bench.open("again").attach(kind, "l")
            case _:
                continue
        granted = {one: call for one, call in granted.items() if one == holder}
        lock = bench.object("l")
        state = None if lock.owner is None else (lock.owner, lock.thread)
        assert state == (None if holder is None else (handles[holder[0]].client.id, holder[1]))
        assert lock.count == depth
        assert [(w.session, w.thread) for w in lock.waiting] == [(handles[c].client.id, t) for c, t in line]


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
@pytest.mark.parametrize("is_held_again", [False, True])
def test_undo_of_an_acquire_whose_hold_has_ended_changes_nothing(ann: Client, kind: str, is_held_again: bool) -> None:
    lock = ann.attach(kind, "a")
    lock.acquire(True, 1)
    acquiring = ann.last
    lock.release(*((None, 1) if kind == "RLock" else (None,)))
    if is_held_again:
        lock.acquire(True, 2)
    before = ann.bench.object("a").dump()
    with pytest.raises(RuntimeError, match="withdrawn"):
        ann.withdraw(acquiring, undo=True)
    assert ann.bench.object("a").dump() == before
    assert (ann.bench.object("a").hold_id() is not None) == is_held_again


def test_undo_of_a_failed_acquire_leaves_the_rlock_to_the_other_thread(ann: Client) -> None:
    rlock = ann.attach("RLock", "a")
    fence, _ = rlock.acquire(True, 1)
    assert rlock.acquire(False, 2) is False
    with pytest.raises(RuntimeError, match="withdrawn"):
        ann.withdraw(ann.last, undo=True)
    assert rlock.holder() == (ann.id, 1, fence, 1)


def test_acquire_of_an_rlock_is_not_answered_early_as_a_release(ann: Client) -> None:
    """The first fence equals True, the first argument of an acquire."""
    assert ann.attach("RLock", "a").acquire(True, 7) == (1, 1)
    assert ann.bench.object("a").predict_answer(ann.id, "acquire", (True, 7)) is None

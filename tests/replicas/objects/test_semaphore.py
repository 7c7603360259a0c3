# SPDX-License-Identifier: Apache-2.0
"""Replicated Semaphore and BoundedSemaphore: permits, and their return when a session ends."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dthreading.errors import LockLost
from tests.histories import histories
from tests.replicas.machine.harness import PARKED, Bench, Client


def test_semaphore_acquire_and_release(ann: Client, bob: Client) -> None:
    semaphore, other = ann.attach("Semaphore", "s", 2), bob.attach("Semaphore", "s", 2)
    assert semaphore.acquire(True) is True
    assert semaphore.acquire(True) is True
    assert semaphore.acquire(False) is False
    waiting = [other.parked("acquire", True) for _ in range(3)]
    semaphore.release(2)
    assert [one.outcome() for one in waiting] == [True, True, PARKED]
    assert semaphore.value() == 0


def test_semaphore_invalid_release_raises_and_changes_nothing(ann: Client) -> None:
    semaphore, bounded = ann.attach("Semaphore", "s", 1), ann.attach("BoundedSemaphore", "b", 2)
    with pytest.raises(ValueError, match="n must be one or more"):
        semaphore.release(0)
    bounded.acquire(True)
    with pytest.raises(ValueError, match="Semaphore released too many times"):
        bounded.release(2)
    assert bounded.value() == 1
    bounded.release(1)
    with pytest.raises(ValueError, match="Semaphore released too many times"):
        bounded.release(1)


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
def test_semaphore_permit_of_ended_session_is_not_released_twice(
    bench: Bench, ann: Client, bob: Client, kind: str
) -> None:
    """The holder reaches the end of its `with` in a new session. A second release would add a permit for good."""
    semaphore, other = ann.attach(kind, "s", 2), bob.attach(kind, "s", 2)
    assert semaphore.acquire(True) is True
    assert other.release(1, ann.id) is None, "released by another session while the holder's is alive"
    assert semaphore.acquire(True) is True
    bench.expire(ann)
    assert other.value() == 2
    with pytest.raises(LockLost, match=f"session {ann.id}"):
        other.release(1, ann.id)
    assert other.value() == 2
    assert other.acquire(True) is True
    with pytest.raises(LockLost):
        other.release(1, ann.id)
    assert other.release(1, bob.id) is None
    assert other.value() == 2


def test_counter_semaphore_release_counts_after_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    """Nothing was returned when the session ended, so nothing is counted twice."""
    counter, other = ann.attach("Semaphore", "s", 0), bob.attach("Semaphore", "s", 0)
    counter.release(1)
    assert counter.acquire(True) is True
    bench.expire(ann)
    assert other.value() == 0
    other.release(2, ann.id)
    assert other.value() == 2


def test_semaphore_permits_return_at_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    """The session's acquires minus its releases are returned, and waiters get them first."""
    semaphore, other = ann.attach("Semaphore", "s", 3), bob.attach("Semaphore", "s", 3)
    for _ in range(3):
        semaphore.acquire(True)
    semaphore.release(1)
    other.acquire(True)
    waiting = other.parked("acquire", True)
    bench.expire(ann)
    assert waiting.outcome() is True
    assert other.value() == 1


def test_counter_semaphore_gets_nothing_back_at_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    """Once a producer has released without acquiring, returning a dead consumer's permits would invent items."""
    things, taking = ann.attach("Semaphore", "s", 0), bob.attach("Semaphore", "s", 0)
    things.release(3)
    taking.acquire(True)
    taking.acquire(True)
    bench.expire(bob)
    assert things.value() == 1


def test_semaphore_undo_returns_permit(ann: Client, bob: Client) -> None:
    """This also holds for a counter, but the value never exceeds a bound that another release has reached."""
    semaphore = ann.attach("Semaphore", "s", 0)
    semaphore.release(1)
    semaphore.acquire(True)
    with pytest.raises(RuntimeError):
        ann.withdraw(ann.last, undo=True)
    assert semaphore.value() == 1
    bounded, other = ann.attach("BoundedSemaphore", "b", 1), bob.attach("BoundedSemaphore", "b", 1)
    bounded.acquire(True)
    taken = ann.last
    other.release(1)
    with pytest.raises(RuntimeError):
        ann.withdraw(taken, undo=True)
    assert bounded.value() == 1


def test_semaphore_undo_after_release_does_not_make_it_a_counter(ann: Client, bob: Client) -> None:
    """Another thread has released the interrupted thread's permit. Permits of ended sessions must still be returned."""
    bounded, other = ann.attach("BoundedSemaphore", "b", 1), bob.attach("BoundedSemaphore", "b", 1)
    bounded.acquire(True)
    taken = ann.last
    bounded.release(1)
    with pytest.raises(RuntimeError):
        ann.withdraw(taken, undo=True)
    bounded.acquire(True)
    waiting = other.parked("acquire", True)
    ann.close()
    assert waiting.outcome() is True


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(
    st.integers(0, 3),
    histories(st.tuples(st.sampled_from(["acquire", "try", "release", "end"]), st.integers(0, 2)), 50),
)
def test_semaphore_matches_model(initial: int, steps: list[tuple[str, int]]) -> None:
    """The model is a value, a list of waiters, and each client's balance until one releases more than it acquired."""
    bench = Bench()
    bench.leads()
    handles = [bench.open().attach("Semaphore", "s", initial) for _ in range(3)]
    keeper = bench.open().attach("Semaphore", "s", initial)
    free, line, balance, counter = initial, list[int](), [0, 0, 0], False

    def give(n: int) -> None:
        nonlocal free
        free += n
        while free and line:
            free -= 1
            balance[line.pop(0)] += 1

    for action, who in steps:
        if action == "acquire" and not free:
            handles[who].parked("acquire", True)
            line.append(who)
        elif action in {"acquire", "try"}:
            assert handles[who].acquire(action == "acquire") is bool(free)
            balance[who] += bool(free)
            free -= bool(free)
        elif action == "release":
            handles[who].release(1)
            balance[who] -= 1
            counter = counter or balance[who] < 0
            give(1)
        else:
            bench.expire(handles[who].client)
            handles[who] = bench.open().attach("Semaphore", "s", initial)
            line = [other for other in line if other != who]
            returned, balance[who] = balance[who], 0
            if not counter:
                give(max(0, returned))
        assert keeper.value() == free
        assert [waiter.session for waiter in bench.object("s").waiting] == [handles[one].client.id for one in line]


@pytest.mark.parametrize(("n", "is_other_a_holder"), [(1, True), (2, False)], ids=["its own", "one more"])
def test_release_leaves_no_record_in_the_sessions_that_have_no_permits_to_return(
    bench: Bench, ann: Client, bob: Client, n: int, is_other_a_holder: bool
) -> None:
    semaphore, other = ann.attach("Semaphore", "s", 2), bob.attach("Semaphore", "s", 2)
    for handle in semaphore, other:
        handle.acquire(True)
    semaphore.release(n)
    assert [bool(bench.machine.sessions[client.id].holdings) for client in (ann, bob)] == [False, is_other_a_holder]

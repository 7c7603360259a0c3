# SPDX-License-Identifier: Apache-2.0
"""Private semaphores, events and barriers, and their move to the group while threads use them."""

import copy
import random
import time

import pytest

import dthreading
import dthreading.queue
from tests.dthreading._client.handles.moves import moved
from tests.internals import implementation_of, is_local

pytestmark = pytest.mark.usefixtures("_quiet_names")


def test_private_bounded_semaphore_has_initial_value():
    """Programs read it, though `threading` calls it private."""
    semaphore = dthreading.BoundedSemaphore(2)
    assert semaphore._initial_value == 2
    assert is_local(semaphore)


def test_failed_semaphore_release_does_not_mask_body_error(caplog):
    """It is logged, though the semaphore has no target in the group yet."""
    semaphore = dthreading.BoundedSemaphore()

    def fail():
        with semaphore:
            semaphore.release()
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert "was not released properly" in caplog.text
    assert is_local(semaphore)


@pytest.mark.usefixtures("late_group", "_frequent_thread_switches")
@pytest.mark.parametrize("kind", [dthreading.Semaphore, dthreading.BoundedSemaphore])
def test_semaphore_in_use_migrates_with_permits(kind, background):
    for _ in range(25):
        permits, inside = kind(2), []

        def use(permits=permits, inside=inside):
            for _ in range(6):
                with permits:
                    inside.append(1)
                    assert len(inside) <= 2
                    time.sleep(random.choice((0, 1e-5, 1e-4)))
                    inside.pop()

        threads = [background(use) for _ in range(4)]
        time.sleep(random.uniform(0, 1e-3))
        threads.append(background(use, moved(permits)))
        for thread in threads:
            thread.result()
        assert permits._value == 2


@pytest.mark.usefixtures("late_group", "_frequent_thread_switches")
def test_event_and_barrier_waiters_survive_migration(background):
    """A flag that was set only briefly releases its waiters, even if it is cleared and moved right afterwards."""
    for attempt in range(25):
        event, barrier = dthreading.Event(), dthreading.Barrier(3)
        waiting = [background(event.wait) for _ in range(3)]
        parties = [background(barrier.wait) for _ in range(2)]
        while len(implementation_of(event).monitor._waiters) < 3:
            time.sleep(0)
        in_vain = background(event.wait, 0.005)
        if attempt % 2:
            event.set()
            event.clear()
        copied = moved(event)
        if not attempt % 2:
            assert not in_vain.result()
            copied.set()
        assert all(thread.result() for thread in waiting)
        parties.append(background(moved(barrier).wait))
        assert sorted(thread.result() for thread in parties) == [0, 1, 2]


def test_sharing_barrier_from_its_action_raises(late_group):
    barrier = dthreading.Barrier(1, lambda: copy.copy(barrier))
    with pytest.raises(RuntimeError, match="by its own action"):
        barrier.wait()
    assert barrier.broken


@pytest.mark.usefixtures("late_group")
def test_semaphore_can_be_shared_after_release_of_a_float():
    semaphore = dthreading.Semaphore(0)
    semaphore.release(4 / 2)
    assert moved(semaphore)._value == 2


@pytest.mark.usefixtures("late_group")
def test_methods_of_semaphore_that_were_bound_before_its_move_reach_the_group():
    semaphore = dthreading.Semaphore(1)
    acquire, release, resize = semaphore.acquire, semaphore.release, semaphore.resize
    shared = copy.copy(semaphore)
    resize(2)
    assert [acquire(False) for _ in range(3)] == [True, True, False]
    release()
    assert [shared.acquire(False) for _ in range(2)] == [True, False]


@pytest.mark.usefixtures("late_group")
def test_methods_of_event_and_barrier_that_were_bound_before_their_move_reach_the_group():
    event, barrier = dthreading.Event(), dthreading.Barrier(1)
    set_, clear, is_set, abort, reset = event.set, event.clear, event.is_set, barrier.abort, barrier.reset
    shared_event, shared_barrier = copy.copy(event), copy.copy(barrier)
    set_()
    abort()
    assert (is_set(), shared_event.is_set(), shared_barrier.broken) == (True, True, True)
    clear()
    reset()
    assert (is_set(), shared_event.is_set(), shared_barrier.broken) == (False, False, False)

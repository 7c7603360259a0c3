# SPDX-License-Identifier: Apache-2.0
"""A transaction has to end before the locks, permits and tasks under which its steps were recorded."""

import pickle
from unittest import mock

import pytest

import dthreading
from dthreading import Dict, Transaction
from dthreading._client.holds.lock_holds import LockHolds
from dthreading.queue import Queue

pytestmark = pytest.mark.usefixtures("late_group", "_quiet_names")

HOLDS = {
    "Lock": lambda: dthreading.Lock(name="held"),
    "RLock": lambda: dthreading.RLock(name="held"),
    "Condition": lambda: dthreading.Condition(name="held"),
    "Semaphore": lambda: dthreading.Semaphore(2, name="held"),
    "reader": lambda: dthreading.ReadWriteLock(name="held").reader,
    "writer": lambda: dthreading.ReadWriteLock(name="held").writer,
    "Value": lambda: dthreading.Value(0, name="held"),
}


@pytest.fixture
def data():
    return Dict(name="data")


@pytest.mark.parametrize("kind", HOLDS)
def test_transaction_happens_only_inside_its_hold(data, kind):
    advice = r"'held.*with lock, Transaction\(\) as t"
    with dthreading.Lock(name="outer"), pytest.raises(RuntimeError, match=advice), Transaction() as t, HOLDS[kind]():
        t.set(data, "wrong", 1)
    with HOLDS[kind](), Transaction() as t:
        t.set(data, "right", 1)
    assert data == {"right": 1}


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Semaphore", "reader", "writer"])
def test_hold_that_was_released_and_acquired_again_is_refused(data, kind):
    lock = HOLDS[kind]()
    with lock, pytest.raises(RuntimeError, match="released"), Transaction() as t:
        t.set(data, "key", 1), lock.release(), lock.acquire()
    assert not data


def test_wait_of_a_condition_after_a_step_is_refused(data):
    condition = HOLDS["Condition"]()
    with condition, pytest.raises(RuntimeError, match=r"released.*wait first"), Transaction() as t:
        t.set(data, "key", 1), condition.wait(0)
    assert not data


def test_lock_that_was_shared_while_held_is_checked(data):
    lock = dthreading.RLock()
    with pytest.raises(RuntimeError, match="released"), Transaction() as t, lock:
        pickle.dumps(lock), t.set(data, "key", 1)


@pytest.mark.parametrize("kind", ["RLock", "Semaphore", "reader", "writer"])
def test_inner_level_may_end_first(data, kind):
    lock = HOLDS[kind]()
    with lock, Transaction() as t, lock:
        t.set(data, "key", 1)
    assert data == {"key": 1}


def test_lock_between_steps_is_allowed(data):
    with Transaction() as t:
        t.increment(data, "n")
        with HOLDS["Lock"]():
            pass
        t.increment(data, "n")
    assert data == {"n": 2}


def test_steps_search_the_holds_again_only_after_an_acquire(data):
    with HOLDS["Lock"](), pytest.raises(RuntimeError, match="'late'"), Transaction() as t:  # noqa: PT012
        t.increment(data, "n")
        with mock.patch.object(LockHolds, "fences", side_effect=AssertionError):
            t.increment(data, "n")
        with dthreading.Lock(name="late"):
            t.increment(data, "n")
    assert not data


def test_task_inside_transaction_is_refused(data):
    jobs = Queue(name="jobs")
    jobs.put("job")
    for finish in jobs, None:
        with pytest.raises(RuntimeError, match="finish=queue"), Transaction(finish=finish) as t, jobs.task():
            t.set(data, "key", 1)
    assert not data

# SPDX-License-Identifier: Apache-2.0
"""The state of a private semaphore whose limit can change."""

import pytest

import dthreading
from tests.call_helpers import until
from tests.internals import implementation_of


def acquire_all(permits):
    return sum(permits.acquire(blocking=False) for _ in range(10))


def test_release_rejects_count_below_one():
    with pytest.raises(ValueError, match="one or more"):
        dthreading.Semaphore(1, private=True).release(0)


def test_unbounded_release_may_exceed_limit():
    permits = dthreading.Semaphore(1, private=True)
    permits.release(2)
    assert acquire_all(permits) == 3


def test_bounded_release_above_limit_changes_nothing():
    permits = dthreading.BoundedSemaphore(2, private=True)
    permits.acquire()
    with pytest.raises(ValueError, match="too many"):
        permits.release(2)
    assert acquire_all(permits) == 1


def test_releases_free_nothing_until_holders_fit_lowered_limit():
    permits = dthreading.BoundedSemaphore(4, private=True)
    acquire_all(permits)
    permits.resize(1)
    permits.release(2)
    assert acquire_all(permits) == 0
    permits.release(2)
    assert acquire_all(permits) == 1


def test_raised_limit_wakes_waiter(background):
    permits = dthreading.BoundedSemaphore(0, private=True)
    waiter = background(permits.acquire)
    until(lambda: implementation_of(permits).monitor._waiters)
    permits.resize(1)
    assert waiter.result()
    assert (permits._initial_value, permits._value) == (1, 0)

# SPDX-License-Identifier: Apache-2.0
"""The state of a private semaphore whose limit can change."""

import pytest

from dthreading._client.local.permits import Permits
from tests.call_helpers import until


def acquire_all(permits):
    return sum(permits.acquire(blocking=False) for _ in range(10))


def test_release_rejects_count_below_one():
    with pytest.raises(ValueError, match="one or more"):
        Permits(1, is_bounded=False).release(0)


def test_unbounded_release_may_exceed_limit():
    permits = Permits(1, is_bounded=False)
    permits.release(2)
    assert (permits.taken, acquire_all(permits)) == (-2, 3)


def test_bounded_release_above_limit_changes_nothing():
    permits = Permits(2, is_bounded=True)
    permits.acquire()
    with pytest.raises(ValueError, match="too many"):
        permits.release(2)
    assert (permits.taken, acquire_all(permits)) == (1, 1)


def test_releases_free_nothing_until_holders_fit_lowered_limit():
    permits = Permits(4, is_bounded=True)
    acquire_all(permits)
    permits.resize(1)
    permits.release(2)
    assert (permits.taken, acquire_all(permits)) == (2, 0)
    permits.release(2)
    assert (permits.taken, acquire_all(permits)) == (0, 1)


def test_raised_limit_wakes_waiter(background):
    permits = Permits(0, is_bounded=True)
    waiter = background(permits.acquire)
    until(lambda: permits._cond._waiters)
    permits.resize(1)
    assert waiter.result()
    assert (permits.initial_limit, permits.limit, permits.taken) == (0, 1, 1)

# SPDX-License-Identifier: Apache-2.0
"""Which simulated process a thread acts as."""

import copy
from concurrent.futures import ThreadPoolExecutor

import pytest

import dthreading
import dthreading.queue
from dthreading.testing import local
from dthreading.testing.local.clients import process_label


@pytest.mark.parametrize("kind", [dthreading.Lock, dthreading.RLock])
def test_fence_is_none_for_client_that_does_not_hold_lock(kind: type) -> None:
    with local.group() as group:
        lock = kind(name="orders")
        with group.client("holder") as holder:
            lock.acquire()
            fence = lock.fence
        with group.client("another"):
            assert lock.fence is None
        with holder:
            assert lock.fence == fence


def test_client_can_release_what_another_client_acquired() -> None:
    """The releasing client has no record of the hold or permit, so it gets no LockLost."""
    with local.group() as group:
        lock, permits = copy.copy(dthreading.Lock(private=True)), dthreading.BoundedSemaphore(1, name="permits")
        with group.client("taker") as taker:
            lock.acquire()
            permits.acquire()
        with group.client("another"):
            lock.release()
            assert not lock.locked()
            group.lose(taker)
            with pytest.raises(ValueError, match="too many times"):
                permits.release()
        with taker, pytest.raises(dthreading.LockLost):
            permits.release()


def test_entered_clients_nest_and_apply_to_calling_thread_only() -> None:
    with local.group() as group, ThreadPoolExecutor(1) as pool, group.client("outer"):
        with group.client("inner"):
            assert process_label() == "inner"
            assert pool.submit(process_label).result() == group.own.label
        assert process_label() == "outer"

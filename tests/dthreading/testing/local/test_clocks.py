# SPDX-License-Identifier: Apache-2.0
"""The local group's manual clock: advancing it expires leases and timeouts and fires timers without waiting."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest

import dthreading
import dthreading.queue
from dthreading.errors import LockLost
from dthreading.objects import named
from dthreading.objects.ready import JobManager
from dthreading.testing import local
from dthreading.testing.local import LocalGroup

WAIT_S = 30


@pytest.fixture
def group(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalGroup]:
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    with local.group() as running:
        yield running
        assert not running.faults


def test_advance_expires_lease_only_after_full_term(group: LocalGroup) -> None:
    lock = dthreading.Lock(name="orders")
    lock.acquire()
    for _ in range(3):
        group.clock.advance(9)
        assert lock.locked()  # it is heard of in time, again and again
    with group.client("another"):
        assert not dthreading.Lock(name="orders").acquire(False)
    group.clock.advance(11)
    with group.client("another"):
        assert dthreading.Lock(name="orders").acquire(False)
    with pytest.raises(LockLost):
        lock.release()


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Semaphore"])
def test_clients_in_one_thread_have_separate_holds(group: LocalGroup, kind: str) -> None:
    """Even through one proxy, as when both have imported the same module."""
    shared = getattr(dthreading, kind)(name="orders")
    other = group.client("another")
    shared.acquire()
    with other:
        assert not shared.acquire(False)
        if kind == "RLock":
            with pytest.raises(RuntimeError):
                shared.release()
    shared.release()
    with other:
        shared.acquire()
    assert not shared.acquire(False)
    with other:
        shared.release()
    assert shared.acquire(False)


def test_advance_expires_timeout_of_blocked_call(group: LocalGroup) -> None:
    items: Any = dthreading.queue.Queue(name="items")
    heard: list[Any] = []

    def wait() -> None:
        try:
            heard.append(items.get(timeout=3600))
        except dthreading.queue.Empty:
            heard.append("nothing")

    waiter = threading.Thread(target=wait)
    waiter.start()
    while not heard:
        group.clock.advance(1800)
    waiter.join(WAIT_S)
    assert heard == ["nothing"]


def test_advance_fires_timers_of_replicated_object(group: LocalGroup) -> None:
    jobs = named("jobs", JobManager, seconds=5)
    jobs.put("picture")
    assert jobs.take() == (1, "picture")
    group.clock.advance(6)
    assert jobs.take() == (2, "picture")
    assert not jobs.finish(1)


def test_advance_by_negative_time_raises(group: LocalGroup) -> None:
    with pytest.raises(ValueError, match="-1"):
        group.clock.advance(-1)

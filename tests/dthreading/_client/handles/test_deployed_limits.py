# SPDX-License-Identifier: Apache-2.0
"""Two releases of a program with different limits or retry options, for threads and for coroutines."""

from collections.abc import Iterator
from contextlib import suppress

import pytest

import dthreading
from dthreading import asyncio, queue
from dthreading.objects import awaited, named
from dthreading.objects.ready import RateLimiter
from dthreading.testing import local


@pytest.fixture
def old_release() -> Iterator[None]:
    """Another process has a permit, an item and a call of objects whose limit is 2."""
    with local.group() as group:
        with group.client():
            slots, jobs = dthreading.Semaphore(2, name="slots"), queue.Queue(2, name="jobs", max_deliveries=1)
            api = named("api", RateLimiter, 2, 600)
            slots.acquire(), jobs.put("job"), api.take()
        yield
        assert not group.faults


@pytest.mark.usefixtures("old_release")
def test_thread_goes_by_its_own_limits() -> None:
    slots, jobs = dthreading.Semaphore(4, name="slots"), queue.Queue(4, name="jobs")
    api = named("api", RateLimiter, 4, 600)
    assert sum(slots.acquire(False) for _ in range(9)) == 3
    assert sum(api.try_spend() is not None for _ in range(9)) == 3
    with pytest.raises(queue.Full):
        jobs.put_many(range(9), block=False)
    assert (jobs.qsize(), jobs.maxsize, jobs.full()) == (4, 4, True)


@pytest.mark.usefixtures("old_release")
@pytest.mark.parametrize("limit", [1, 4])
def test_coroutine_goes_by_its_own_limits(limit: int) -> None:
    async def main() -> None:
        slots, jobs = asyncio.Semaphore(limit, name="slots"), asyncio.Queue(limit, name="jobs")
        api = awaited(named("api", RateLimiter, limit, 600))
        for _ in range(limit - 1):
            await slots.acquire()
            await jobs.put("job")
            await api.take()
        assert (slots.locked(), jobs.full(), jobs.maxsize, await api.try_spend()) == (True, True, limit, None)
        with pytest.raises(asyncio.QueueFull):
            jobs.put_nowait("job")

    asyncio.run(main())


@pytest.mark.usefixtures("old_release")
def test_coroutine_takes_by_its_own_retry_options() -> None:
    async def main() -> None:
        jobs, deliveries = asyncio.Queue(name="jobs", max_deliveries=3), 0
        while not jobs.empty():
            with suppress(KeyError):
                async with jobs.task():
                    deliveries += 1
                    raise KeyError
        assert (deliveries, jobs.failed.qsize()) == (3, 1)

    asyncio.run(main())

# SPDX-License-Identifier: Apache-2.0
"""`delay` and `retry_delay` on asyncio's private and shared queues."""

import math
import pickle
import time

import pytest

from dthreading import asyncio
from tests.dthreading._client.queues.jobs import KINDS, ORDERS, JobFailed

HOUR = 3600
BRIEF_S = 0.03


@pytest.fixture
def late_group(group):
    """The group of these tests is one already."""
    return group


def drain_nowait(jobs):
    items = []
    while True:
        try:
            items.append(jobs.get_nowait())
        except asyncio.QueueEmpty:
            return items


async def fail_awaited(jobs):
    with pytest.raises(JobFailed):
        async with jobs.task(block=False):
            raise JobFailed


@ORDERS
@pytest.mark.parametrize("moves", [False, True])
async def test_items_become_available_when_due(placement, advance_clocks, kind, order, moves):
    jobs = getattr(asyncio, kind)(4, **placement)
    await jobs.put(1, delay=2 * HOUR)
    await jobs.put_many([2, 3], block=False, delay=HOUR)
    await jobs.put(4)
    if moves:
        pickle.dumps(jobs)
    advance_clocks(HOUR - 600)
    assert (jobs.qsize(), jobs.full()) == (1, True)
    with pytest.raises(asyncio.QueueFull):
        await jobs.put_many([5], block=False, delay=1)
    advance_clocks(2 * HOUR)
    assert drain_nowait(jobs) == order
    jobs.task_done(4)
    await jobs.join()


async def test_waiting_tasks_outlast_shutdown_until_the_last_item(placement):
    jobs = asyncio.Queue(**placement)
    getters, began = asyncio.gather(jobs.get(), jobs.get(), return_exceptions=True), time.monotonic()
    await asyncio.sleep(0)
    await jobs.put(1, delay=BRIEF_S)
    jobs.shutdown()
    assert set(map(type, await getters)) == {int, asyncio.QueueShutDown}
    assert time.monotonic() - began >= BRIEF_S


def test_private_queue_outlasts_the_loop_that_put():
    jobs = asyncio.Queue(private=True)
    asyncio.run(jobs.put(1, delay=BRIEF_S))
    assert asyncio.run(jobs.get()) == 1


@pytest.mark.parametrize(("method", "expected"), [("qsize", 1), ("empty", False), ("get_nowait", 1)])
def test_private_queue_counts_due_item_in_a_later_loop(advance_clocks, method, expected):
    class Measured(asyncio.Queue):
        def _put(self, item):
            super()._put(item)
            sizes.append(self.qsize())

    async def look():
        return getattr(jobs, method)()

    jobs, sizes = Measured(private=True), []
    asyncio.run(jobs.put(1, delay=HOUR))
    advance_clocks(HOUR + 1)
    assert (asyncio.run(look()), sizes) == (expected, [1])


async def test_immediate_shutdown_discards_delayed_items(placement):
    jobs = asyncio.Queue(**placement)
    await jobs.put(1, delay=HOUR)
    jobs.shutdown()
    assert drain_nowait(jobs) == []
    jobs.shutdown(immediate=True)
    await jobs.join()
    with pytest.raises(asyncio.QueueShutDown):
        await jobs.get()


@KINDS
async def test_retry_delay_doubles(placement, advance_clocks, kind):
    jobs = getattr(asyncio, kind)(**placement, retry_delay=HOUR, retry_delay_max=math.inf)
    await jobs.put(1)
    for hours in (1, 2):
        await fail_awaited(jobs)
        advance_clocks(hours * HOUR - 600)
        assert drain_nowait(jobs) == []
        advance_clocks(hours * HOUR / 4 + 600)
    assert drain_nowait(jobs) == [1]


@KINDS
@pytest.mark.parametrize("retry_delay", [None, HOUR])
async def test_item_that_keeps_failing_keeps_its_place(placement, advance_clocks, kind, retry_delay):
    jobs = getattr(asyncio, kind)(**placement, retry_delay=retry_delay, retry_delay_max=HOUR)
    await jobs.put(1)
    for _ in range(5):
        advance_clocks(2 * HOUR)
        await fail_awaited(jobs)
    await jobs.put(2)
    advance_clocks(2 * HOUR)
    assert drain_nowait(jobs) == [1, 2]


async def test_each_copy_of_one_object_has_its_own_retry_delay(placement, advance_clocks):
    jobs = asyncio.Queue(**placement, retry_delay=HOUR, retry_delay_max=math.inf)
    await jobs.put_many(["refresh"] * 3)
    for _ in range(3):
        await fail_awaited(jobs)
    advance_clocks(1.25 * HOUR)
    assert drain_nowait(jobs) == ["refresh"] * 3


@pytest.mark.parametrize("block", [False, True])
async def test_subclass_without_the_keyword_sees_delayed_items(placement, advance_clocks, block):
    class Doubling(asyncio.Queue):
        async def put(self, item):
            self.put_nowait(item)

        def put_nowait(self, item):
            super().put_nowait(2 * item)

    jobs = Doubling(**placement)
    await jobs.put_many([1, 2], block, delay=HOUR)
    await jobs.put(3)
    assert drain_nowait(jobs) == [6]
    advance_clocks(HOUR)
    assert drain_nowait(jobs) == [2, 4]


async def failing(jobs):
    """Puts an item into the empty queue, and fails it until it waits for a backoff."""
    await jobs.put(1)
    for _ in range(3):
        await fail_awaited(jobs)
    return jobs


@KINDS
async def test_item_keeps_its_place_after_its_backoff(placement, advance_clocks, kind):
    jobs = await failing(getattr(asyncio, kind)(3, **placement))
    await jobs.put(2)
    assert (jobs.qsize(), jobs.full(), await jobs.peek(9)) == (2, False, [2, 1])
    advance_clocks(2)
    assert drain_nowait(jobs) == [1, 2]


@pytest.mark.parametrize("moves", [False, True])
@pytest.mark.parametrize("options", [{"block": False}, {"timeout": BRIEF_S}])
async def test_getter_receives_item_in_its_backoff_instead_of_empty(placement, advance_clocks, options, moves):
    jobs = await failing(asyncio.Queue(**placement))
    if moves:
        pickle.dumps(jobs)
    assert not jobs.empty()
    async with jobs.tasks(9, **options) as batch:
        assert batch == [1]
    assert (jobs.empty(), drain_nowait(jobs)) == (True, [])


async def test_get_without_a_timeout_waits_for_the_backoff(placement, advance_clocks):
    jobs = await failing(asyncio.Queue(**placement))
    getter = asyncio.create_task(jobs.get())
    await asyncio.sleep(0)
    await jobs.put(2)
    assert (await getter, await jobs.clear(), jobs.qsize()) == (2, 1, 0)

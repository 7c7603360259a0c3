# SPDX-License-Identifier: Apache-2.0
"""`peek`, `clear` and `retry_failed` of asyncio's queues, and their `task()` blocks as holds."""

import asyncio as plain
import contextvars
from contextlib import suppress

import pytest

from dthreading import asyncio
from dthreading.errors import LockLost
from tests.dthreading.asyncio.helpers import drain
from tests.dthreading.asyncio.test_queue_blocks import KINDS, JobFailed, fail, fill


def in_other_worker(coroutine):
    return plain.create_task(coroutine, context=contextvars.Context())


@KINDS
async def test_peek_shows_items_in_the_order_of_get(make_queue, kind):
    jobs = make_queue(kind)
    await fill(jobs, kind, [1, 2, 3])
    for _ in range(3):
        await fail(jobs.task())
    assert await jobs.peek() == [2]
    assert await jobs.peek(9) == await drain(jobs) == [2, 3, 1]


async def test_clear_discards_delayed_items_and_makes_room(make_queue):
    jobs = make_queue(maxsize=2)
    await jobs.put(1)
    await jobs.put(2, delay=1000)
    putter = plain.create_task(jobs.put(3))
    assert await jobs.clear() == 2
    await putter
    assert (await jobs.peek(9), await jobs.clear(), await jobs.retry_failed(), await jobs.peek_failed()) == (
        [3],
        1,
        0,
        [],
    )
    await jobs.join()


async def test_failed_item_has_its_reason_and_can_be_retried(make_queue):
    jobs = make_queue(max_deliveries=1)
    await jobs.put(1)
    await fail(jobs.task())
    assert [(one.item, one.reason) for one in await jobs.peek_failed(9)] == [(1, "JobFailed")]
    assert (await jobs.retry_failed(), await drain(jobs), jobs.failed.qsize()) == (1, [1], 0)


async def test_lost_block_is_cancelled_and_its_tasks_stay_fenced(group):
    orders, invoices, go_on = asyncio.Queue(name="orders"), asyncio.Queue(name="invoices"), plain.Event()

    async def pass_on():
        await go_on.wait()
        await invoices.put("late")

    await orders.put(1)
    with pytest.raises(LockLost, match="delivered again"):  # noqa: PT012
        async with orders.task():
            helper = plain.create_task(pass_on())
            group.lose(group.own)
            await plain.Future()
    go_on.set()
    with pytest.raises(LockLost, match="an item of Queue 'orders'"):
        await helper
    await invoices.put("after")
    assert (plain.current_task().cancelling(), await drain(invoices), await drain(orders)) == (0, ["after"], [1])


async def test_lost_block_fences_no_other_task(group):
    orders, invoices = asyncio.Queue(name="orders"), asyncio.Queue(name="invoices")
    await orders.put(1)
    with pytest.raises(LockLost):  # noqa: PT012
        async with orders.task():
            other = in_other_worker(invoices.put(1))
            group.lose(group.own)
            await plain.Future()
    await other
    assert await drain(invoices) == [1]


@pytest.mark.parametrize("fails", [False, True])
async def test_getter_waits_after_shutdown_for_block_of_another_task(make_queue, fails):
    jobs = make_queue()
    await jobs.put(1)
    with suppress(JobFailed):
        async with jobs.task():
            getter = in_other_worker(jobs.get())
            await jobs.shutdown()
            with pytest.raises(asyncio.QueueEmpty):
                await in_other_worker(jobs.get_many(1, timeout=0.001))
            with pytest.raises(asyncio.QueueShutDown):
                await jobs.get()
            if fails:
                raise JobFailed
    (outcome,) = await plain.gather(getter, return_exceptions=True)
    assert outcome == 1 if fails else isinstance(outcome, asyncio.QueueShutDown)


async def test_subclass_keeps_the_clear_of_its_other_base(placement):
    class Clearing:
        def clear(self):
            return "own"

    class Jobs(asyncio.Queue, Clearing):
        pass

    assert Jobs(**placement).clear() == "own"


async def test_subclass_that_gets_twice_for_a_block_does_not_wait_for_that_block(placement):
    class Pairs(asyncio.Queue):
        async def get(self):
            return await super().get(), await super().get()

    jobs = Pairs(**placement)
    await jobs.put(1)
    await jobs.shutdown()
    with pytest.raises(asyncio.QueueShutDown):
        async with jobs.task(timeout=1):
            pass
    assert await jobs.peek(9) == [1]

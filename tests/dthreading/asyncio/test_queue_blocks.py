# SPDX-License-Identifier: Apache-2.0
"""`task()` blocks, batches and items that keep failing, on asyncio's private and shared queues."""

import copy
from collections import deque
from contextlib import suppress

import pytest

from dthreading import asyncio
from dthreading.errors import LockLost
from tests.dthreading.asyncio.helpers import cancel_when_begun, drain, hang

KINDS = pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])


class JobFailed(Exception):
    """What a job raises."""


async def fill(jobs, kind, items):
    """Puts the sorted items so that they come out in that order."""
    await jobs.put_many(reversed(items) if kind == "LifoQueue" else items)


async def fail(manager):
    """Runs a block that raises, and returns what it was given."""
    with suppress(JobFailed):
        async with manager as given:
            raise JobFailed
    return given


@KINDS
async def test_task_acknowledges_its_own_item(make_queue, kind):
    jobs = make_queue(kind)
    await fill(jobs, kind, [1, 2, 3])
    with suppress(JobFailed):
        async with jobs.task() as outer:
            async with jobs.task() as inner:
                assert (outer, inner, jobs.qsize()) == (1, 2, 1)
                with pytest.raises(ValueError, match="inside `with task"):
                    jobs.task_done()
            raise JobFailed
    async with jobs.tasks(5) as rest:
        assert rest == [1, 3]
    await jobs.join()


async def test_cancelled_block_returns_item_to_waiting_getter(make_queue):
    jobs = make_queue()
    jobs.put_nowait(1)
    getters = []

    async def work(begun):
        async with jobs.task():
            getters.append(asyncio.create_task(jobs.get()))
            await hang(begun)

    await cancel_when_begun(work)
    assert await getters[0] == 1


async def test_block_cancelled_on_entry_takes_nothing(granted):
    jobs = asyncio.Queue(name="jobs", max_deliveries=1)
    task = await granted(fail(jobs.task()), lambda: jobs.put_nowait(1))
    task.cancel()
    await asyncio.wait([task])
    assert (jobs.qsize(), jobs.failed.qsize()) == (1, 0)


async def test_task_and_get_many_raise_queue_empty(make_queue):
    jobs = make_queue()
    for call in (fail(jobs.task(False)), fail(jobs.tasks(2, timeout=0.001)), jobs.get_many(2, timeout=0.001)):
        with pytest.raises(asyncio.QueueEmpty):
            await call


async def test_block_raises_lock_lost_after_session_loss(group):
    jobs = asyncio.Queue(name="jobs")
    await jobs.put(1)
    with pytest.raises(LockLost):
        async with jobs.task():
            group.lose(group.own)
    assert await drain(jobs) == [1]


@KINDS
async def test_item_lets_the_others_pass_after_three_returns(make_queue, advance_clocks, kind):
    jobs = make_queue(kind)
    await fill(jobs, kind, [1, 2, 3])
    assert [await fail(jobs.task()) for _ in range(7)] == [1, 1, 1, 2, 2, 2, 3]
    assert jobs.qsize() == 3
    assert await drain(jobs) in ([3, 1, 2], [3, 2, 1])  # the jitter decides which backoff ends first


@KINDS
async def test_item_fails_after_max_deliveries(make_queue, kind):
    jobs = make_queue(kind, max_deliveries=2)
    await jobs.put(1)
    assert await fail(jobs.task()) == await fail(jobs.task()) == 1
    await jobs.join()
    assert jobs.failed is jobs.failed
    assert await copy.copy(jobs).failed.get() == 1


@KINDS
@pytest.mark.parametrize("fails", [False, True])
async def test_open_block_survives_move_to_group(kind, fails):
    jobs = getattr(asyncio, kind)(2)
    await fill(jobs, kind, [1, 2])
    with suppress(JobFailed):
        async with jobs.tasks(2):
            await jobs.put(3)
            assert (copy.copy(jobs).qsize(), jobs.maxsize) == (1, 2)
            if fails:
                raise JobFailed
    items = await drain(jobs)
    assert sorted(items) == ([1, 2, 3] if fails else [3])
    jobs.task_done(len(items))
    await jobs.join()


@pytest.mark.parametrize("options", [{"block": False}, {"timeout": 0.001}])
async def test_put_many_error_says_how_many_were_put(make_queue, options):
    jobs = make_queue(maxsize=2)
    with pytest.raises(asyncio.QueueFull) as raised:
        await jobs.put_many("abc", **options)
    assert (raised.value.put, await drain(jobs)) == (2, ["a", "b"])


async def test_waiting_batch_leaves_room_for_other_putters():
    jobs = asyncio.Queue(3, private=True)
    putters = asyncio.gather(jobs.put_many(range(6)), jobs.put("urgent"))
    await asyncio.sleep(0)
    assert await jobs.get_many(3) == [0, 1, 2]
    while not jobs.full():
        await asyncio.sleep(0)
    assert set(await jobs.get_many(3)) == {3, 4, "urgent"}
    await putters
    assert jobs.get_nowait() == 5


async def test_cancelled_put_many_puts_nothing_more(make_queue, granted):
    jobs = make_queue(maxsize=2)
    task = await granted(jobs.put_many("abcd"))
    task.cancel()
    await asyncio.wait([task])
    assert await drain(jobs) == ["a", "b"]


@pytest.mark.parametrize("name", [None, "jobs"])
async def test_subclass_methods_see_each_item(name):
    class Wrapping(asyncio.Queue):
        async def put(self, item):
            await super().put([item])

        async def get(self):
            (item,) = await super().get()
            return item

    jobs = Wrapping(name=name)
    await jobs.put_many([1, 2])
    assert await fail(jobs.task()) == 1
    assert await drain(jobs) == [1, 2]


async def test_immediate_shutdown_discards_items_of_blocks(make_queue):
    jobs = make_queue()
    await jobs.put_many([1, 2])
    with suppress(JobFailed):
        async with jobs.task():
            jobs.shutdown(immediate=True)
            raise JobFailed
    await jobs.join()
    assert jobs.empty()


async def test_returned_incomparable_items_go_to_tail(make_queue):
    jobs = make_queue("PriorityQueue")
    await jobs.put_many([1, 2])
    with suppress(JobFailed):
        async with jobs.tasks(2):
            await jobs.put("b")
            raise JobFailed
    await jobs.put("a")
    assert [jobs.get_nowait() for _ in range(4)] == ["a", "b", 1, 2]


@KINDS
@pytest.mark.parametrize(("count", "shares"), [(3, [1, 1, 1]), (31, [11, 10, 10]), (99, [20, 20, 20])])
async def test_waiting_getters_of_private_queue_share_batch_equally(kind, count, shares):
    jobs = getattr(asyncio, kind)(private=True)
    cancelled, *getters = [asyncio.create_task(jobs.get_many(20)) for _ in range(4)]
    await asyncio.sleep(0)
    cancelled.cancel()
    await jobs.put_many(range(count))
    for getter, share in zip(getters, shares, strict=True):
        assert len(await getter) == share


@KINDS
@pytest.mark.parametrize("wraps", [False, True])
async def test_returned_item_does_not_pass_through_hooks_again(kind, wraps):
    class Unique(getattr(asyncio, kind)):
        def _put(self, item):
            assert item not in seen
            seen.append(item)
            super()._put([item] if wraps else item)

        if wraps:

            def _get(self):
                return super()._get()[0]

    jobs, seen = Unique(), []
    await fill(jobs, kind, [1, 2])
    assert [await fail(jobs.task()) for _ in range(4)] == [1, 1, 1, 2]
    assert (jobs.qsize(), await drain(jobs)) == (2, [2, 1])


@pytest.mark.parametrize("kind", ["LifoQueue", "PriorityQueue"])
async def test_item_that_keeps_failing_comes_in_batch_of_its_own(make_queue, kind):
    jobs = make_queue(kind)
    await jobs.put(0)
    assert [await fail(jobs.tasks(9)) for _ in range(3)] == [[0]] * 3
    await fill(jobs, kind, [1, 2])
    assert [await jobs.get_many(9), await jobs.get_many(9)] == [[1, 2], [0]]


async def test_item_goes_back_to_subclass_with_storage_of_its_own():
    class Bag(asyncio.Queue):
        def _init(self, maxsize):
            self.items = set()

        def _put(self, item):
            self.items.add(item)

        def _get(self):
            return self.items.pop()

        def qsize(self):
            return len(self.items)

        def empty(self):
            return not self.items

    jobs = Bag()
    await jobs.put(1)
    assert await fail(jobs.task()) == await jobs.get() == 1


async def test_returned_item_of_subclass_with_its_own_deque_moves_to_group():
    class Items(deque):
        pass

    class Jobs(asyncio.Queue):
        def _init(self, maxsize):
            self._queue = Items()

    jobs = Jobs()
    await jobs.put_many([1, 2])
    await fail(jobs.task())
    assert await drain(copy.copy(jobs)) == [1, 2]

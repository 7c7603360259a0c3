# SPDX-License-Identifier: Apache-2.0
"""The public queue classes of `dthreading.asyncio`, private and shared: their order, size and shutdown."""

import pytest

from dthreading import asyncio
from tests.internals import is_local


@pytest.mark.parametrize(
    ("kind", "expected"), [("Queue", [2, 3, 1]), ("LifoQueue", [1, 3, 2]), ("PriorityQueue", [1, 2, 3])]
)
async def test_items_come_out_in_order_of_the_kind(make_queue, kind, expected):
    jobs = make_queue(kind)
    for item in (2, 3, 1):
        await jobs.put(item)
    assert [await jobs.get() for _ in range(3)] == expected


async def test_priority_queue_orders_by_key(make_queue):
    jobs = make_queue("PriorityQueue", key=len)
    await jobs.put_many(["aaa", "z", "mm"])
    assert await jobs.get_many(3) == ["z", "mm", "aaa"]


async def test_lowered_maxsize_keeps_items(make_queue):
    jobs = make_queue(maxsize=3)
    await jobs.put_many([1, 2, 3])
    await jobs.resize(1)
    assert (jobs.maxsize, jobs.get_nowait(), jobs.qsize()) == (1, 1, 2)
    with pytest.raises(asyncio.QueueFull):
        jobs.put_nowait(4)


def test_subclass_may_assign_failed():
    class Counting(asyncio.Queue):
        def __init__(self):
            super().__init__(name="jobs")
            self.failed = 0

    assert Counting().failed == 0


async def test_task_done_of_too_many_changes_nothing(make_queue):
    jobs = make_queue()
    await jobs.put_many([1, 2])
    await jobs.get_many(2)
    for n in (3, -1):
        with pytest.raises(ValueError, match=r"too many|at least"):
            jobs.task_done(n)
    await jobs.task_done(2)
    await jobs.join()


async def test_shutdown_wakes_getters_and_putters(make_queue, granted):
    empty, full = make_queue(), asyncio.Queue(1)
    full.put_nowait(1)
    waiting = [await granted(empty.get()), await granted(full.put(2))]
    await empty.shutdown()
    await full.shutdown()
    for call in (*waiting, full.put(3)):
        with pytest.raises(asyncio.QueueShutDown):
            await call
    assert await full.get() == 1
    with pytest.raises(asyncio.QueueShutDown):
        full.get_nowait()


async def test_subclass_may_store_items_in_container_without_indexes():
    class Unique(asyncio.LifoQueue):
        def _init(self, maxsize):
            self._queue = set()

        def _put(self, item):
            self._queue.add(item)

    jobs = Unique(private=True)
    await jobs.put("job")
    assert await jobs.get() == "job"
    assert jobs.empty()


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
async def test_private_queue_with_redeliver_is_in_the_group(kind):
    """Only the group can bring back the item of a task that is cancelled before its `task_done()`."""
    assert not is_local(getattr(asyncio, kind)(redeliver=True, private=True))

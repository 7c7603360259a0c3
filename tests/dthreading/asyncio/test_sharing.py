# SPDX-License-Identifier: Apache-2.0
"""A private asyncio object is native until it is pickled; then it migrates to the group with its state and waiters."""

import pickle
import threading

import pytest

from dthreading import asyncio


def copied(one):
    return pickle.loads(pickle.dumps(one))


async def waiting(*calls):
    tasks = [asyncio.ensure_future(call) for call in calls]
    await asyncio.sleep(0)
    return asyncio.gather(*tasks)


async def test_private_objects_need_no_group(group):
    queue, event, item = asyncio.Queue(), asyncio.Event(), object()
    await queue.put(item)
    assert await queue.get() is item
    await queue.task_done()
    await event.set()
    async with asyncio.Condition() as _, asyncio.BoundedSemaphore(), asyncio.Barrier(1):
        assert not group.own.session


@pytest.mark.parametrize(("kind", "order"), [("Queue", [3, 2]), ("LifoQueue", [3, 1]), ("PriorityQueue", [2, 3])])
async def test_queue_migrates_with_items_and_unfinished_tasks(kind, order):
    queue = getattr(asyncio, kind)(3)
    for item in 1, 3, 2:
        await queue.put(item)
    await queue.get()
    joined = await waiting(queue.join())
    other = copied(queue)
    assert [await other.get(), await other.get()] == order
    for _ in range(3):
        assert not joined.done()
        await queue.task_done()
    await joined


async def test_getters_and_putters_survive_migration():
    """One getter and one putter were woken, and have not run yet."""
    empty, full = asyncio.Queue(), asyncio.Queue(1)
    full.put_nowait(0)
    got, put = await waiting(empty.get(), empty.get()), await waiting(full.put(1), full.put(2))
    empty.put_nowait("before")
    full.get_nowait()
    other_empty, other_full = copied((empty, full))
    await other_empty.put("after")
    assert sorted(await got) == ["after", "before"]
    assert sorted([await other_full.get(), await other_full.get()]) == [1, 2]
    await put


@pytest.mark.parametrize("is_woken", [False, True])
@pytest.mark.parametrize("kind", ["Lock", "Semaphore", "BoundedSemaphore", "Condition"])
async def test_holder_and_waiters_survive_migration(kind, is_woken):
    guard, inside = getattr(asyncio, kind)(), []

    async def visit():
        async with guard:
            inside.append(guard.locked())

    await guard.acquire()
    visits = await waiting(visit(), visit())
    if is_woken:
        guard.release()
    other = copied(guard)
    assert other.locked() != is_woken
    if not is_woken:
        guard.release()
    await visits
    assert inside == [True, True]
    assert not other.locked()


async def test_event_barrier_and_condition_waiters_survive_migration():
    event, barrier, lock, told = asyncio.Event(), asyncio.Barrier(2), asyncio.Lock(), []
    condition = asyncio.Condition(lock)

    async def wait():
        async with condition:
            await condition.wait_for(lambda: told)

    waiters = await waiting(event.wait(), barrier.wait(), wait())
    copied(lock)  # this shares the condition too
    other_event, other_barrier, other_condition = copied((event, barrier, condition))
    other_event.set()
    await other_barrier.wait()
    async with other_condition:
        told.append(True)
        other_condition.notify_all()
    await waiters


async def test_migration_from_executor_thread():
    """The loop either keeps running, or waits for that thread."""
    queue, event, others = asyncio.Queue(), asyncio.Event(), []
    got = await waiting(queue.get())
    await (await asyncio.to_thread(copied, queue)).put("item")
    assert await got == ["item"]
    event.set()
    thread = threading.Thread(target=lambda: others.append(copied(event)))
    thread.start()
    thread.join()
    assert others[0].is_set()


async def test_unpicklable_item_keeps_queue_private():
    queue, item = asyncio.Queue(), threading.Lock()
    queue.put_nowait(item)
    with pytest.raises(TypeError):
        pickle.dumps(queue)
    assert await queue.get() is item


async def test_reading_fence_shares_lock():
    lock = asyncio.Lock()
    async with lock:
        assert lock.fence > 0
    assert (lock.locked(), lock.fence) == (False, None)

# SPDX-License-Identifier: Apache-2.0
"""A task's changes happen in the session of the locks that it holds, or not at all."""

# ruff: noqa: PT012 - the blocks themselves raise

import asyncio as plain

import pytest

import dthreading.queue
from dthreading import LockLost, asyncio
from dthreading.objects import awaited, named
from dthreading.objects.ready import Counter
from tests.dthreading.asyncio.test_blocks import KINDS


async def call(function, *arguments):
    return function(*arguments)


CHANGES = {
    "put": lambda: asyncio.Queue(name="jobs").put(1),
    "put_nowait": lambda: call(asyncio.Queue(name="jobs").put_nowait, 1),
    "set": lambda: call(asyncio.Event(name="done").set),
    "method": lambda: awaited(named("count", Counter)).add(1),
    "blocking": lambda: call(dthreading.queue.Queue(name="jobs").put, 1),
    "to_thread": lambda: plain.to_thread(dthreading.queue.Queue(name="jobs").put, 1),
    "child task": lambda: plain.gather(asyncio.Queue(name="jobs").put(1)),
}


@pytest.mark.parametrize(("kind", "change"), [*(("Lock", one) for one in CHANGES), *((one, "put") for one in KINDS)])
async def test_change_under_lost_hold_raises_and_does_not_happen(group, kind, change):
    lock = KINDS[kind]()
    await plain.wait_for(lock.acquire(), 60)
    group.lose(group.own)
    with pytest.raises(LockLost, match="did not happen"):
        await CHANGES[change]()
    assert asyncio.Queue(name="jobs").empty()
    assert not asyncio.Event(name="done").is_set()
    with pytest.raises(LockLost):
        await lock.release()
    await CHANGES[change]()


async def test_change_in_block_before_its_cancellation_raises(group):
    jobs = asyncio.Queue(name="jobs")
    with pytest.raises(LockLost, match="did not happen"):
        async with asyncio.Lock(name="guard"):
            group.lose(group.own)
            jobs.put_nowait(1)
    assert jobs.empty()


async def test_task_started_outside_hold_is_not_fenced(group):
    lock, jobs, lost = asyncio.Lock(name="guard"), asyncio.Queue(name="jobs"), plain.Event()

    async def bystander():
        await lost.wait()
        await jobs.put(1)

    async with lock:
        pass
    task = plain.create_task(bystander())
    await lock.acquire()
    group.lose(group.own)
    lost.set()
    await task
    assert jobs.qsize() == 1


async def test_counter_does_not_fence(group):
    items = asyncio.Semaphore(0, name="items")
    await items.release()
    await items.acquire()
    group.lose(group.own)
    await asyncio.Event(name="done").set()


async def test_giving_back_under_lost_hold_is_not_refused(group):
    lock, permits, jobs = asyncio.Lock(name="guard"), asyncio.Semaphore(0, name="items"), asyncio.Queue(name="jobs")
    await jobs.put(1)
    await lock.acquire()
    group.lose(group.own)
    await permits.release()
    await jobs.task_done()
    assert not permits.locked()
    await jobs.join()


async def test_work_that_outlives_cancelled_block_stays_fenced(group):
    """Cancelling the block does not stop its thread or its shielded task. Acquiring the lock again lifts the fence."""
    lock, jobs, left = asyncio.Lock(name="guard"), asyncio.Queue(name="jobs"), plain.Event()

    async def work():
        await left.wait()
        with pytest.raises(LockLost, match="did not happen"):
            await jobs.put("stale")
        async with lock:
            await jobs.put("task")

    with pytest.raises(LockLost):
        async with lock:
            task = plain.create_task(work())
            group.lose(group.own)
            await plain.shield(task)
    await jobs.put("owner")
    left.set()
    await task
    assert [jobs.get_nowait(), jobs.get_nowait()] == ["owner", "task"]


async def test_task_started_after_failed_try_is_not_fenced_by_later_loss(group):
    lock, left = asyncio.Lock(name="guard"), plain.Event()

    async def bystander():
        await left.wait()
        await asyncio.Event(name="done").set()

    with dthreading.Lock(name="guard"):
        assert not await lock.acquire(blocking=False)
    task = plain.create_task(bystander())
    with pytest.raises(LockLost):
        async with lock:
            group.lose(group.own)
            await plain.Future()
    left.set()
    await task

# SPDX-License-Identifier: Apache-2.0
"""The asyncio ReadWriteLock: the same lock that threads use, with holds owned by tasks."""

import contextvars
import pickle
from pathlib import Path

import pytest

import dthreading
from dthreading import asyncio
from dthreading._client.process.stacks import locate
from dthreading.errors import LockLost
from dthreading.wire.messages import StackRequest
from tests.internals import implementation_of


async def enter(side):
    async with side:
        return side.fence


@pytest.mark.parametrize("name", ["prices", None])
async def test_readers_share_and_waiting_writer_blocks_later_readers(name):
    lock = asyncio.ReadWriteLock(name=name)
    async with lock.reader:
        assert await asyncio.create_task(enter(pickle.loads(pickle.dumps(lock.reader)))) > lock.reader.fence
        writer = asyncio.create_task(enter(lock.writer))
        reader = asyncio.create_task(enter(lock.reader), context=contextvars.Context())  # not started under the hold
        await asyncio.sleep(0)
        assert lock.reader.locked()
        assert not lock.writer.locked()
    assert await writer < await reader


async def start_waiting_writer(group, lock):
    writer = asyncio.create_task(enter(lock.writer), context=contextvars.Context())
    await asyncio.sleep(0)
    group.catch_up()
    return writer


async def test_tasks_that_a_reader_has_started_may_read_ahead_of_a_writer(group):
    lock = asyncio.ReadWriteLock(name="prices")

    async def read(depth):
        async with lock.reader:
            if depth:
                await asyncio.gather(read(depth - 1), read(depth - 1))

    async with lock.reader:
        writer = await start_waiting_writer(group, lock)
        assert await asyncio.create_task(try_to_read(lock))
        await asyncio.gather(read(1), read(1))
        assert not writer.done()
    await writer


async def try_to_read(lock):
    if is_acquired := await lock.reader.acquire(blocking=False):
        await lock.reader.release()
    return is_acquired


async def test_task_that_a_writer_has_started_may_not_read():
    lock = asyncio.ReadWriteLock(name="prices")
    async with lock.writer, lock.reader:
        assert not await asyncio.create_task(try_to_read(lock))


async def test_task_that_outlasts_its_reader_keeps_the_writer_out_and_lets_no_new_reader_pass(group):
    lock, has_entered, may_leave = asyncio.ReadWriteLock(name="prices"), asyncio.Future(), asyncio.Future()

    async def read_long():
        async with lock.reader:
            has_entered.set_result(None)
            await may_leave

    async with lock.reader:
        writer = await start_waiting_writer(group, lock)
        child = asyncio.create_task(read_long())
        await asyncio.wait_for(has_entered, 20)
    assert not await try_to_read(lock)
    assert not lock.writer.locked()
    may_leave.set_result(None)
    await asyncio.gather(child, writer)


async def test_reentrancy_is_per_task():
    lock = asyncio.ReadWriteLock(name="prices")
    async with lock.writer, lock.writer, lock.reader:
        assert lock.reader.fence == lock.writer.fence
        assert not dthreading.ReadWriteLock(name="prices").reader.acquire(blocking=False)
    assert await asyncio.wait_for(lock.reader.acquire(), 60), "the hold belongs to the task that called `acquire`"
    with pytest.raises(RuntimeError, match="release the reader first"):
        await lock.writer.acquire()
    await lock.reader.release()
    with pytest.raises(RuntimeError, match="un-acquired"):
        lock.reader.release()
    assert dthreading.ReadWriteLock(name="prices").writer.acquire(blocking=False)


@pytest.mark.parametrize("is_granted", [False, True])
async def test_cancelled_writer_leaves_no_hold_or_waiter(granted, is_granted):
    lock = asyncio.ReadWriteLock(name="prices")
    await lock.reader.acquire()
    writer = await granted(enter(lock.writer), lock.reader.release if is_granted else lambda: None)
    writer.cancel()
    assert await asyncio.create_task(enter(lock.reader))
    assert writer.cancelled()
    assert not lock.writer.locked()


async def test_exit_raises_lock_lost(group):
    lock = asyncio.ReadWriteLock(name="prices")
    with pytest.raises(LockLost):
        async with lock.writer:
            group.lose(group.own)
    assert await enter(lock.writer)


async def test_stack_request_locates_holding_task():
    lock, inside = asyncio.ReadWriteLock(name="prices"), asyncio.get_running_loop().create_future()

    async def hold():
        async with lock.reader:
            inside.set_result(None)
            await asyncio.Future()

    holder = asyncio.create_task(hold())
    await inside
    (places,) = locate(StackRequest(1, tuple(implementation_of(lock).proxy.holds.by_holder)))[1]
    assert places[0].endswith(f"{Path(__file__).name}:{holder.get_coro().cr_frame.f_lineno}")
    holder.cancel()


def test_module_global_gets_automatic_name():
    names = {"asyncio": asyncio, "__name__": "market"}
    exec("prices = asyncio.ReadWriteLock()", names)
    assert names["prices"].name == "market.prices"

# SPDX-License-Identifier: Apache-2.0
"""Trying a lock or semaphore: `blocking`, `timeout`, `within` and the decorators, private and shared."""

import asyncio as plain
import inspect
import pickle

import pytest

import dthreading
from dthreading import Busy, asyncio


@pytest.fixture(params=[None, "guard"])
def name(request):
    return request.param


@pytest.fixture(params=["Lock", "Condition", "Semaphore", "BoundedSemaphore", "writer"])
def lock(request, name, group):
    if request.param == "writer":
        return asyncio.ReadWriteLock(name=name).writer
    return getattr(asyncio, request.param)(name=name)


@pytest.mark.parametrize("limit", [{"blocking": False}, {"timeout": 0}, {"timeout": 1e-9}])
async def test_limited_acquire_succeeds_only_when_free(lock, limit):
    async def rival():
        return await lock.acquire(**limit)

    assert await lock.acquire(**limit) is True
    assert await plain.create_task(rival()) is False
    await lock.release()
    assert not lock.locked()


async def test_timed_acquire_waits_for_release(lock):
    async def rival():
        async with lock.within(600):
            return "entered"

    async with lock:
        task = plain.create_task(rival())
        await plain.sleep(0)
    assert await task == "entered"
    assert not lock.locked()


async def test_cancelled_timed_acquire_is_not_a_timeout(granted):
    lock = asyncio.Lock(name="guard")
    task = await granted(lock.acquire(timeout=600))
    task.cancel()
    with pytest.raises(plain.CancelledError):
        await task
    assert not lock.locked()


async def test_decorated_function_raises_busy_without_running(lock):
    calls = []

    @lock.within(0)
    async def job():
        calls.append("job")

    @lock
    async def holding(number):
        """Documented."""
        with pytest.raises(Busy, match="is not free"):
            await plain.create_task(job())
        return number

    assert (await holding(7), holding.__doc__, calls) == (7, "Documented.", [])
    assert inspect.iscoroutinefunction(job)
    await job()
    assert (calls, lock.locked()) == (["job"], False)


async def test_timed_acquire_continues_when_private_lock_moves():
    lock = asyncio.Lock()
    async with lock:
        waiter = plain.create_task(lock.acquire(timeout=600))
        await plain.sleep(0)
        pickle.dumps(lock)
    assert await waiter


async def test_invalid_arguments_raise(name):
    lock = asyncio.Lock(name=name)
    for arguments in (False, 1), (True, -2), (True, float("nan")):
        with pytest.raises(ValueError, match="timeout"):
            await lock.acquire(*arguments)
    with pytest.raises(ValueError, match="negative"):
        lock.within(-1)

    async def generator():
        yield

    for function in generator, len:
        with pytest.raises(TypeError, match="decorates a coroutine function"):
            lock(function)
    assert await lock.acquire(timeout=-1)


async def test_release_of_another_process_hold_explains_locked():
    with dthreading.Lock(name="guard"), pytest.raises(RuntimeError, match="while another process holds 'guard'"):
        asyncio.Lock(name="guard").release()


def test_within_has_no_truth_value():
    with pytest.raises(TypeError, match="use it in an `async with` statement"):
        bool(asyncio.Lock(name="guard").within(0))


async def test_within_raises_busy_for_private_subclass_with_own_proxy_attribute():
    class Connections(asyncio.Semaphore):
        _proxy = "gateway"

    with pytest.raises(Busy, match="a private Connections"):
        async with Connections(0, private=True).within(0):
            pass


async def test_within_for_several_permits_can_be_pickled(group):
    semaphore = asyncio.Semaphore(2, name="permits")
    async with pickle.loads(pickle.dumps(semaphore.within(5, n=2))):
        assert semaphore.locked()
    assert await semaphore.acquire(blocking=False, n=2)

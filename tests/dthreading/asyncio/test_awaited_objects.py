# SPDX-License-Identifier: Apache-2.0
"""`awaited()`: calling objects of user-defined replicated classes from coroutines."""

import asyncio
import contextlib
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading import OutcomeUnknown, deadline
from dthreading.objects import awaited, named, reads, replicated, when


@replicated
class Jobs:
    LIMIT = 3

    def __init__(self):
        self.waiting = []
        self.inside = 0

    def put(self, job):
        if job is None:
            raise ValueError("no job")
        self.waiting.append(job)

    @when(lambda self: self.waiting)
    def take(self):
        return self.waiting.pop(0)

    @property
    def state(self):
        return len(self.waiting), self.inside

    @reads
    def __getitem__(self, index):
        return self.waiting[index]

    def __enter__(self):
        self.inside += 1
        return self

    def __exit__(self, kind, error, traceback):
        self.inside -= 1
        return kind == "KeyError"


async def test_methods_and_properties_are_awaitable():
    """The first call registers the class."""
    jobs = awaited(named("jobs", Jobs))
    assert await asyncio.gather(jobs.take(), jobs.put("first")) == ["first", None]
    await awaited(named("jobs", Jobs).put)(job="second")
    assert (await jobs.state, await jobs[0], jobs.LIMIT, jobs.name) == ((1, 0), "second", 3, "jobs")
    assert await pickle.loads(pickle.dumps(jobs)).take() == "second"
    with pytest.raises(ValueError, match="no job"):
        await jobs.put(None)


async def test_calls_keep_order_during_class_registration():
    """Registration must not need a free thread of the loop's executor."""
    jobs, puts, over = awaited(named("jobs", Jobs)), [], threading.Event()
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(1))
    loop.run_in_executor(None, over.wait)
    try:
        for number in range(50):
            puts.append(asyncio.create_task(jobs.put(number)))
            await asyncio.sleep(0)
        await asyncio.gather(*puts)
    finally:
        over.set()
    assert [await jobs.take() for _ in puts] == list(range(50))


async def test_unsupported_use_raises():
    jobs = awaited(named("jobs", Jobs))
    with pytest.raises(TypeError, match="missing 1 required"):
        jobs.put()
    with pytest.raises(AttributeError, match="has no attribute 'other'"):
        jobs.other
    with pytest.raises(AttributeError, match="cannot be awaited"):
        jobs.state = 1
    with pytest.raises(TypeError, match="not iterable"):
        list(jobs)
    with pytest.raises(TypeError, match="takes a replicated object"):
        awaited(Jobs)


async def test_async_with_always_calls_exit():
    jobs = awaited(named("jobs", Jobs))
    async with jobs as inside:
        assert await inside.state == (0, 1)
        raise KeyError

    async def wait_in_vain():
        async with asyncio.timeout(None) as limit, jobs:
            limit.reschedule(0)
            await jobs.take()

    with pytest.raises(TimeoutError):
        await wait_in_vain()
    assert await jobs.state == (0, 0)


async def test_cancelled_waiting_call_has_no_effect(granted):
    blocking = named("jobs", Jobs)
    assert blocking.state == (0, 0)
    task = await granted(awaited(blocking).take())
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    blocking.put("job")
    assert blocking.state == (1, 0)


async def test_cancel_after_completion_is_deferred_to_next_await(granted):
    blocking, got = named("jobs", Jobs), []
    assert blocking.state == (0, 0)

    async def work():
        got.append(await awaited(blocking).take())
        for _ in range(3):
            await asyncio.sleep(0)

    task = await granted(work(), lambda: blocking.put("job"))
    while blocking.state != (0, 0):
        pass  # blocks the loop until the job is taken
    task.cancel("enough")
    with pytest.raises(asyncio.CancelledError, match="enough"):
        await task
    assert (got, task.cancelling()) == (["job"], 1)


@pytest.mark.parametrize("is_awaited", [True, False])
async def test_block_ends_after_the_deadline(is_awaited):
    jobs = named("jobs", Jobs)
    with contextlib.suppress(OutcomeUnknown), contextlib.ExitStack() as late:  # a busy group answers late
        if is_awaited:
            async with awaited(jobs):
                late.enter_context(deadline(0))
        else:
            with jobs:
                late.enter_context(deadline(0))
    assert await awaited(jobs).state == (0, 0)

# SPDX-License-Identifier: Apache-2.0
"""A program of asyncio with the import swapped, and its annotations. Checked by mypy --strict, never run."""

import asyncio as plain
from typing import Literal, assert_type

import dthreading.asyncio as asyncio  # noqa: PLR0402 - as users write it
from dthreading import queue
from dthreading.objects import awaited, named
from dthreading.objects.ready import Counter


class Prices:
    def __getitem__(self, article: str) -> int:
        return len(article)


async def main() -> None:
    lock = asyncio.Lock(name="orders")
    theirs: plain.Lock = lock
    assert_type(await lock.acquire(), Literal[True])
    assert_type(lock.fence, int | None)
    await lock.release()
    async with asyncio.Condition(theirs, name="told") as _, asyncio.timeout(1), asyncio.TaskGroup() as tasks:
        assert_type(tasks.create_task(asyncio.Barrier(2, name="all").wait()), asyncio.Task[int])
    jobs: asyncio.Queue[str] = asyncio.PriorityQueue(name="jobs", key=len, redeliver=True)
    try:
        assert_type(await asyncio.wait_for(jobs.get(), 1), str)
    except asyncio.QueueEmpty, asyncio.CancelledError:
        await jobs.put(1)  # type: ignore[arg-type]
    jobs.task_done()
    await asyncio.create_subprocess_exec("true", stdout=asyncio.subprocess.PIPE)
    await awaited(named("count", Counter).add)("one")  # type: ignore[arg-type]
    async with (prices := asyncio.ReadWriteLock(name="prices")).reader:
        assert_type(prices.reader.fence, int | None)
    assert_type(await lock.acquire(timeout=1), bool)
    async with lock.within(0), prices.writer.within(1):
        assert_type(await lock(jobs.get)(), str)
    assert_type(await lock.within(0)(jobs.get)(), str)
    assert_type(await awaited(Prices())["tea"], int)
    asyncio.RLock()  # type: ignore[attr-defined]


asyncio.run(main())


async def serve_in_task(numbers: asyncio.Queue[int], words: asyncio.Queue[str]) -> None:
    try:
        async with asyncio.task_from(numbers, numbers) as (_, number):
            assert_type(number, int)
        async with asyncio.task_from(numbers, words, timeout=1) as (source, item):
            await source.put(item)
    except asyncio.LockLost, asyncio.OutcomeUnknown:
        return


def serve_in_thread(numbers: queue.Queue[int], words: queue.Queue[str]) -> None:
    with queue.task_from(numbers, numbers) as (_, number):
        assert_type(number, int)
    with queue.task_from(numbers, words, timeout=1) as (source, item):
        source.put(item)


ERRORS: tuple[type[Exception], ...] = asyncio.QueueShutDown, asyncio.ClassMismatch, asyncio.NotPlain

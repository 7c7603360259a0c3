# SPDX-License-Identifier: Apache-2.0
"""The tasks of one event loop. Their objects are at the top of a module, and so are in the group."""

from typing import Any

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import JOB, asyncio, calling, entering_async, in_loop, passing_async

lock = asyncio.Lock()
permits = asyncio.Semaphore(4)
stop = asyncio.Event()
jobs = asyncio.Queue()


@row("`async with` a `Lock`", "`asyncio`", lock)
@row("`async with` a `Semaphore`", "`asyncio`", permits, at_most=6)
def holding(primitive: Any) -> Run:
    return entering_async(primitive)


@row("`gather` of 1,000 tasks at a `Semaphore(4)`", "`asyncio`", 1000)
def limited(size: int) -> Run:
    async def fetch() -> None:
        async with permits:
            await asyncio.sleep(0)

    async def run(count: int) -> None:
        for _ in range(count):
            await asyncio.gather(*(fetch() for _ in range(size)))

    return in_loop(run)


@row("`is_set`", "`asyncio`")
def flag() -> Run:
    return calling(stop.is_set)


@row("`wait` for an `Event` that is set", "`asyncio`")
def open_gate() -> Run:
    async def run(count: int) -> None:
        stop.set()
        for _ in range(count):
            await stop.wait()

    return in_loop(run)


@row("a job", "`asyncio`", at_most=300)
def job() -> Run:
    return passing_async(jobs)


@row("a job for one of 1,000 waiting tasks", "`asyncio`", 1000)
def job_for_workers(size: int) -> Run:
    workers: list[object] = []

    async def work() -> None:
        while True:
            await jobs.get()
            jobs.task_done()

    async def run(count: int) -> None:
        if not workers:
            workers.extend(asyncio.create_task(work()) for _ in range(size))
        for _ in range(count):
            await jobs.put(JOB)
        await jobs.join()

    return in_loop(run)

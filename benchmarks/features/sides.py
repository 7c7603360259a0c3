# SPDX-License-Identifier: Apache-2.0
"""The modules of the side that this process measures, and the loops that several workloads use."""

import atexit
import contextlib
import multiprocessing
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

from benchmarks.features.rows import Run

VARIABLE: Final = "BENCHMARK_SIDE"
OURS: Final = os.environ.get(VARIABLE) == "ours"

if OURS:
    import dthreading as threading
    from dthreading import asyncio, queue
else:
    import asyncio
    import queue
    import threading

__all__ = ["asyncio", "queue", "threading"]

JOB: Final = ("https://example.com/", 3)
CONTENDERS: Final = 4

forking: Final = multiprocessing.get_context("fork")


class CountedReaders:
    """The readers' side of the usual lock for readers and writers: the first takes the lock for all."""

    def __init__(self) -> None:
        self._mutex, self._writing, self._readers = threading.Lock(), threading.Lock(), 0

    def __enter__(self) -> None:
        with self._mutex:
            self._readers += 1
            if self._readers == 1:
                self._writing.acquire()

    def __exit__(self, *_: object) -> None:
        with self._mutex:
            self._readers -= 1
            if not self._readers:
                self._writing.release()


def scratch_file(name: str) -> str:
    """Return a path on the same disk as the embedded group, which is removed with that group."""
    return str(Path(os.environ["XDG_STATE_HOME"], name))


def records(count: int) -> list[dict[str, Any]]:
    return [{"id": number, "name": f"user {number}", "tags": ["new", "paid"]} for number in range(count)]


def in_thread(function: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def in_child(function: Callable[..., object], *arguments: object) -> None:
    forking.Process(target=function, args=arguments, daemon=True).start()


def forever(function: Callable[[], object]) -> None:
    while True:
        function()


def calling(function: Callable[[], object]) -> Run:
    def run(count: int) -> None:
        for _ in range(count):
            function()

    return run


def entering(manager: Any) -> Run:
    def run(count: int) -> None:
        for _ in range(count):
            with manager:
                pass

    return run


def in_loop(run: Callable[[int], Awaitable[object]]) -> Run:
    """Run the coroutine function in the same event loop each time."""
    runner = asyncio.Runner()
    atexit.register(runner.close)  # which cancels the remaining tasks
    return lambda count: runner.get_loop().run_until_complete(run(count))


def entering_async(manager: Any) -> Run:
    async def run(count: int) -> None:
        for _ in range(count):
            async with manager:
                pass

    return in_loop(run)


def passing_async(jobs: Any) -> Run:
    """One task puts each job, takes it, and marks it as done."""

    async def run(count: int) -> None:
        for _ in range(count):
            await jobs.put(JOB)
            await jobs.get()
            jobs.task_done()

    return in_loop(run)


def feeding(jobs: Any, job: object, start: Callable[..., None]) -> Run:
    """Put jobs for a worker, which `start` runs in a thread or a child, and wait until all are done."""

    def work() -> None:
        with contextlib.suppress(EOFError, ConnectionError):  # the standard Manager may end before the worker
            while True:
                jobs.get()
                jobs.task_done()

    def run(count: int) -> None:
        for _ in range(count):
            jobs.put(job)
        jobs.join()

    start(work)
    return run


def contending(each: Run, start: Callable[..., None]) -> Run:
    """Divide the operations among threads or children, which wait between the turns."""
    shares, finished = forking.SimpleQueue(), forking.Semaphore(0)

    def contend() -> None:
        while True:
            each(shares.get())
            finished.release()

    def run(count: int) -> None:
        for number in range(CONTENDERS):
            shares.put(len(range(number, count, CONTENDERS)))
        for _ in range(CONTENDERS):
            finished.acquire()

    for _ in range(CONTENDERS):
        start(contend)
    return run

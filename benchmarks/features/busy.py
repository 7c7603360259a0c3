# SPDX-License-Identifier: Apache-2.0
"""Jobs through an unnamed queue, with various producers, workers and items. Most rows use its shared call log."""

import contextlib
import itertools
import time
from collections.abc import Callable
from typing import Any, Final

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import (
    JOB,
    OURS,
    asyncio,
    feeding,
    forking,
    in_child,
    in_loop,
    in_thread,
    queue,
    threading,
)

ITEMS: Final = {"": JOB, ", 4 KB": bytes(4000), ", 100 KB": bytes(10**5)}
"""The last one is too large for a shared call log."""

CRAWLED_PAGES: Final = 1023
BACKLOG: Final = 2000

unbounded, bounded = queue.Queue(), queue.Queue(8)
for_tasks = asyncio.Queue()


def _for(start: Callable[..., None], jobs: Any = unbounded) -> Any:
    """Return the queue for workers that `start` starts."""
    return jobs if OURS or start is in_thread else forking.JoinableQueue(jobs.maxsize)


def _several(start: Callable[..., None], count: int) -> Callable[..., None]:
    def start_all(function: Callable[[], object]) -> None:
        for _ in range(count):
            start(function)

    return start_all


def workers(start: Callable[..., None], count: int, jobs: Any, item: object) -> Run:
    return feeding(_for(start, jobs), item, _several(start, count))


def in_tasks(item: object) -> Run:
    started = []

    async def work() -> None:
        while True:
            await for_tasks.get()
            for_tasks.task_done()

    async def run(count: int) -> None:
        if not started:
            started.append(asyncio.create_task(work()))
        for _ in range(count):
            await for_tasks.put(item)
        await for_tasks.join()

    return in_loop(run)


for size, item in ITEMS.items():
    row(f"a worker thread{size}", "`queue`", in_thread, 1, unbounded, item)(workers)
    row(f"16 worker threads{size}", "`queue`", in_thread, 16, unbounded, item)(workers)
    row(f"a worker thread, `maxsize=8`{size}", "`queue`", in_thread, 1, bounded, item)(workers)
    row(f"two worker processes{size}", "`multiprocessing`", in_child, 2, unbounded, item)(workers)
    row(f"eight worker processes{size}", "`multiprocessing`", in_child, 8, unbounded, item)(workers)
    row(f"two worker processes, `maxsize=8`{size}", "`multiprocessing`", in_child, 2, bounded, item)(workers)
    row(f"a worker task{size}", "`asyncio`", item)(in_tasks)


@row("a crawl of 1,023 pages, four threads", "`queue`", in_thread, 4)
@row("a crawl of 1,023 pages, two processes", "`multiprocessing`", in_child, 2)
def crawler(start: Callable[..., None], count: int) -> Run:
    jobs = _for(start)

    def crawl() -> None:
        while True:
            pages = jobs.get()
            for _ in range(2 if pages > 1 else 0):
                jobs.put(pages // 2)
            jobs.task_done()

    def run(crawls: int) -> None:
        for _ in range(crawls):
            jobs.put(CRAWLED_PAGES)
            jobs.join()

    _several(start, count)(crawl)
    return run


@row("a backlog of 2,000 jobs, two processes", "`multiprocessing`")
def backlog() -> Run:
    jobs, go = _for(in_child), forking.Semaphore(0)

    def work() -> None:
        while go.acquire():
            for _ in range(BACKLOG // 2):
                jobs.get()
                jobs.task_done()

    def run(count: int) -> None:
        for _ in range(count):
            for _ in range(BACKLOG):
                jobs.put(JOB)
            go.release()
            go.release()
            jobs.join()

    _several(in_child, 2)(work)
    return run


@row("one job and `join`", "`queue`", 0)
@row("one job and `join`, then a pause of 1 ms", "`queue`", 0.001)
@row("one job and `join`, then a pause of 10 ms", "`queue`", 0.01)
def single_jobs(pause_s: float) -> Run:
    feed = feeding(unbounded, JOB, in_thread)

    def run(count: int) -> None:
        for _ in range(count):
            feed(1)
            time.sleep(pause_s)

    return run


@row("a worker thread, beside a process that makes locks", "`queue`")
def beside_locks() -> Run:
    def make_locks() -> None:
        for number in itertools.count():
            with threading.Lock(name=str(number)) if OURS else contextlib.nullcontext():
                time.sleep(0.005)

    in_child(make_locks)
    return feeding(unbounded, JOB, in_thread)


@row("two worker processes with `task()`", "`multiprocessing`")
def in_blocks() -> Run:
    def work() -> None:
        while True:
            with unbounded.task():
                pass

    if not OURS:
        return workers(in_child, 2, unbounded, JOB)
    return feeding(unbounded, JOB, lambda _: _several(in_child, 2)(work))

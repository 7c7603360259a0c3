# SPDX-License-Identifier: Apache-2.0
"""Jobs whose results a named queue keeps, and the ready-made worker `serve`, beside futures that stay in memory."""

import asyncio as plain_asyncio
import atexit
import itertools
import multiprocessing
import threading
from collections.abc import Callable
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from typing import Any, Final

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import JOB, OURS, asyncio, calling, in_loop, in_thread, queue

BESIDE: Final = "a dict of futures"
KEEP_S: Final = 3600
WORKERS: Final = 2


def queue_with_results(module: Any = queue) -> Any:
    return module.Queue(name="jobs", keep_results=KEEP_S)


def finish_job(jobs: Any, number: int) -> None:
    """Put a job with that id, and give it a result."""
    jobs.put(JOB, id=number)
    with jobs.task():
        queue.current_job().set_result(number)


def _finish_future(jobs: Any, futures: dict[int, Future[int]], number: int) -> None:
    futures[number] = Future()
    jobs.put((number, JOB))
    taken, _ = jobs.get()
    futures[taken].set_result(taken)
    jobs.task_done()


@row("`put`, `set_result` and `result`", BESIDE)
def whole_job() -> Run:
    jobs, futures, numbers = queue_with_results() if OURS else queue.Queue(), {}, itertools.count()

    def ours() -> None:
        finish_job(jobs, number := next(numbers))
        assert jobs.result(number) == number

    def theirs() -> None:
        _finish_future(jobs, futures, number := next(numbers))
        assert futures[number].result() == number

    return calling(ours if OURS else theirs)


@row("`put`, `set_result` and `result` in a coroutine", BESIDE)
def whole_job_async() -> Run:
    jobs, futures, numbers = queue_with_results(asyncio) if OURS else asyncio.Queue(), {}, itertools.count()

    async def ours(count: int) -> None:
        for number in itertools.islice(numbers, count):
            await jobs.put(JOB, id=number)
            async with jobs.task():
                asyncio.current_job().set_result(number)
            assert await jobs.result(number) == number

    async def theirs(count: int) -> None:
        for number in itertools.islice(numbers, count):
            futures[number] = asyncio.Future()
            await jobs.put((number, JOB))
            taken, _ = await jobs.get()
            futures[taken].set_result(taken)
            jobs.task_done()
            assert await futures[number] == number

    return in_loop(ours if OURS else theirs)


@row("`status` of a finished job", BESIDE, "status", "done")
@row("`result` of a finished job", BESIDE, "result", "result")
def looking_up(our_method: str, their_method: str) -> Run:
    if OURS:
        jobs = queue_with_results()
        finish_job(jobs, 1)
        return calling(partial(getattr(jobs, our_method), 1))
    futures: dict[int, Future[int]] = {}
    _finish_future(queue.Queue(), futures, 1)
    return calling(getattr(futures[1], their_method))


@row("`status` of a finished job in a coroutine", BESIDE)
def status_async() -> Run:
    if not OURS:
        return looking_up("status", "done")
    finish_job(queue_with_results(), 1)
    jobs = queue_with_results(asyncio)

    async def run(count: int) -> None:
        for _ in range(count):
            await jobs.status(1)

    return in_loop(run)


async def _length_later(job: tuple[object, ...]) -> int:
    return len(job)


def _submitting_to_threads() -> Callable[[], Future[int]]:
    return partial(ThreadPoolExecutor(WORKERS).submit, len, JOB)


def _submitting_to_processes() -> Callable[[], Future[int]]:
    return partial(ProcessPoolExecutor(WORKERS, multiprocessing.get_context("spawn")).submit, len, JOB)


def _submitting_to_loop() -> Callable[[], Future[int]]:
    loop = plain_asyncio.new_event_loop()
    in_thread(loop.run_forever)
    return lambda: plain_asyncio.run_coroutine_threadsafe(_length_later(JOB), loop)


@row("`serve`, a job and its result", "`ThreadPoolExecutor`", 1, len, None, _submitting_to_threads)
@row("`serve`, 100 jobs and their results", "`ThreadPoolExecutor`", 100, len, None, _submitting_to_threads)
@row("`serve` with a coroutine function", "`run_coroutine_threadsafe`", 1, _length_later, None, _submitting_to_loop)
@row("`serve` with a `time_limit`", "`ProcessPoolExecutor`", 1, len, 60, _submitting_to_processes)
def served(size: int, function: Callable[[Any], object], time_limit: int | None, their_workers: Any) -> Run:
    """Submit `size` jobs to two workers, and then wait for all results."""
    if not OURS:
        submit = their_workers()
        return calling(lambda: [future.result() for future in [submit() for _ in range(size)]])
    from dthreading.jobs import serve  # noqa: PLC0415 - the other side must not load it

    jobs, numbers = queue_with_results(), itertools.count()

    def once() -> None:
        ids = list(itertools.islice(numbers, size))
        for number in ids:
            jobs.put(JOB, id=number)
        for number in ids:
            assert jobs.result(number) == len(JOB)

    def stop() -> None:
        jobs.shutdown()
        service.join()

    service = threading.Thread(
        target=partial(serve, jobs, function, workers=WORKERS, time_limit=time_limit), daemon=True
    )
    service.start()
    once()
    # `multiprocessing` waits for the workers' processes at exit. The function that is registered last runs first.
    atexit.register(stop)
    return calling(once)

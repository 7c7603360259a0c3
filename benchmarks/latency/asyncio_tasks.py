# SPDX-License-Identifier: Apache-2.0
"""Compares asyncio tasks with threads on three durable replicas: medians of interleaved runs."""

import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable
from functools import partial
from unittest import mock

import dthreading
from benchmarks.harness.core import Options, Section, group
from benchmarks.harness.procfs import cpu_s
from dthreading import asyncio
from dthreading._client.settings import config
from dthreading._client.transport import runtime

CROWD = 1000

IMPORTS = """
import time
began = time.thread_time()
import asyncio
theirs = time.thread_time() - began
import dthreading.asyncio
print(theirs, time.thread_time() - began)
"""


def run(options: Options) -> Section:
    """Measure the cost of an acquire/release pair in a task, as a multiple of its cost in a thread."""
    section = Section("asyncio")
    runs = options.pick(9, 3)
    with group(memory=False) as cluster, mock.patch.dict(os.environ, cluster.client_environment()):
        for what, count, pairs, clock, most in (
            ("one task: time per pair", 1, 300, time.perf_counter, 1.25),
            (f"{CROWD} tasks, one lock each: time per pair", CROWD, 5, time.perf_counter, 0.25),
            (f"{CROWD} tasks, one lock each: the client's CPU per pair", CROWD, 5, time.process_time, 0.25),
        ):
            both = [[way(count, pairs, clock) / count / pairs * 1e6 for way in (tasks, threads)] for _ in range(runs)]
            ours, floor = (statistics.median(column) for column in zip(*both, strict=True))
            section.goal(
                what, ours / floor, "x", measured=f"{ours:.0f} us", floor=f"threads {floor:.0f} us", at_most=most
            )

        def replicas_cpu_s() -> float:
            return sum(cpu_s(node.process.pid) for node in cluster.nodes)

        for what, way, clock in (
            ("the replicas' CPU per pair", tasks, replicas_cpu_s),
            ("time of a blocking pair by `to_thread`", pooled, time.perf_counter),
        ):
            seconds = statistics.median(way(CROWD, 5, clock) for _ in range(runs))
            section.add(f"{CROWD} tasks, one lock each: {what}", seconds / CROWD / 5 * 1e6, "us")
        runtime.client().close()
        config.unbind()
    floor, ours = (statistics.median(map(float, column)) * 1000 for column in zip(*imports(3 * runs), strict=True))
    section.goal(
        "import time", ours / floor, "x", measured=f"{ours:.1f} ms", floor=f"asyncio {floor:.1f} ms", at_most=1.1
    )
    return section


def imports(count: int) -> list[list[bytes]]:
    """Time both imports in `count` new processes, with precompiled modules as in an installation."""
    with tempfile.TemporaryDirectory() as compiled:
        environment = {**os.environ, "PYTHONPYCACHEPREFIX": compiled, "PYTHONDONTWRITEBYTECODE": ""}
        runs = [subprocess.check_output([sys.executable, "-c", IMPORTS], env=environment) for _ in range(count + 1)]
    return [run.split() for run in runs[1:]]  # the first run compiles the modules


def tasks(count: int, pairs: int, clock: Callable[[], float]) -> float:
    """Time `count` tasks that make `pairs` pairs each, on locks that have been used before."""

    async def work(lock: asyncio.Lock, pairs: int) -> None:
        for _ in range(pairs):
            async with lock:
                pass

    return asyncio.run(_timed(asyncio.Lock, work, count, pairs, clock))


def pooled(count: int, pairs: int, clock: Callable[[], float]) -> float:
    """Like `tasks`, but each call goes to a blocking lock through the loop's thread pool."""

    async def work(lock: dthreading.Lock, pairs: int) -> None:
        for _ in range(pairs):
            await asyncio.to_thread(lock.acquire)
            await asyncio.to_thread(lock.release)

    return asyncio.run(_timed(dthreading.Lock, work, count, pairs, clock))


async def _timed[L](
    make: Callable[..., L],
    work: Callable[[L, int], Awaitable[None]],
    count: int,
    pairs: int,
    clock: Callable[[], float],
) -> float:
    locks = [make(name=f"lock {number}") for number in range(count)]
    await asyncio.gather(*(work(lock, 1) for lock in locks))
    began = clock()
    await asyncio.gather(*(work(lock, pairs) for lock in locks))
    return clock() - began


def threads(count: int, pairs: int, clock: Callable[[], float]) -> float:
    """Like `tasks`, but with threads."""
    began: list[float] = []
    ready = threading.Barrier(count, lambda: began.append(clock()))

    def work(lock: dthreading.Lock) -> None:
        with lock:
            pass
        ready.wait()
        for _ in range(pairs):
            with lock:
                pass

    workers = [threading.Thread(target=partial(work, dthreading.Lock(name=f"lock {n}"))) for n in range(count)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    return clock() - began[0]

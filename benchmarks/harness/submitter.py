# SPDX-License-Identifier: Apache-2.0
"""A process with one pool, which times it on request: `python -m benchmarks.harness.submitter POOL`.

Each pool has a process of its own, so that none pays for another's threads and imports.
"""

import contextlib
import importlib
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

from dthreading.futures import Executor

WORKERS = 2
POOL_NAME = "benchmark"
MODULE = "benchmarks.harness.submitter"
ROOT = Path(__file__).resolve().parents[2]

NAMED = "three durable replicas"
STANDARD = "ProcessPoolExecutor"
DASK = "Dask"

Measure = Callable[[str, int], float]


@contextlib.contextmanager
def started(kind: str, environment: Mapping[str, str]) -> Iterator[Measure]:
    """Start the process, and yield a function that calls a method of its `Measurements` with a number of calls."""
    command = [sys.executable, "-m", MODULE, kind]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, env=environment, cwd=ROOT, stdin=pipe, stdout=pipe, text=True) as process:

        def measure(method: str, calls: int) -> float:
            assert process.stdout is not None
            print(method, calls, file=process.stdin, flush=True)
            return float(process.stdout.readline())

        yield measure


@contextlib.contextmanager
def worker_commands(count: int, environment: Mapping[str, str]) -> Iterator[None]:
    """Run so many `dthreading worker` commands until the block ends."""
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            command = [sys.executable, "-m", "dthreading", "worker", POOL_NAME]
            process = stack.enter_context(subprocess.Popen(command, env=environment, cwd=ROOT))
            stack.callback(process.terminate)
        yield


def spin(seconds: float) -> float:
    """Use so much CPU time."""
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass
    return seconds


class Measurements:
    """What can be measured of a pool."""

    def __init__(self, kind: str, pool: Any) -> None:
        self._kind = kind
        self._pool = pool

    def rate(self, calls: int) -> float:
        return calls / self._time_map(abs, list(range(calls)))

    def efficiency(self, calls: int) -> float:
        """Return the percentage of the workers' time that goes into calls of 10 ms."""
        work = [0.010] * calls
        return 100 * sum(work) / (WORKERS * self._time_map(spin, work))

    def single_ms(self, calls: int) -> float:
        return 1000 * statistics.median(self._time_map(abs, [number]) for number in range(calls))

    def _time_map(self, function: Callable[[float], float], items: list[float]) -> float:
        began = time.perf_counter()
        if self._kind == DASK:
            futures = self._pool.map(function, items, pure=False)
            results = self._pool.gather(futures)
        else:
            results = list(self._pool.map(function, items))
        seconds = time.perf_counter() - began
        assert results == items
        return seconds


def _open(kind: str) -> Any:
    if kind == DASK:
        client = importlib.import_module("distributed").Client
        local = "127.0.0.1"
        return client(
            n_workers=WORKERS, threads_per_worker=1, host=local, dashboard_address=None,
            scheduler_kwargs={"dashboard_address": f"{local}:0"},
        )  # fmt: skip
    if kind == STANDARD:
        return ProcessPoolExecutor(WORKERS)
    return Executor(0, name=POOL_NAME)


def main(kind: str) -> None:
    with _open(kind) as pool:
        measurements = Measurements(kind, pool)
        for line in sys.stdin:
            method, calls = line.split()
            print(getattr(measurements, method)(int(calls)), flush=True)


if __name__ == "__main__":
    # Workers find `spin` only under the module's own name.
    importlib.import_module(MODULE).main(sys.argv[1])

# SPDX-License-Identifier: Apache-2.0
"""A program that measures workloads with dthreading's Manager, the standard library's, or plain `multiprocessing`.

For each line of its input, "WORKLOAD SOURCE SECONDS", it prints the operations per second.
"""

from __future__ import annotations

import multiprocessing
import sys
import time
from collections.abc import Callable
from functools import partial
from multiprocessing.connection import wait
from typing import Any, Final

import dthreading

CONTENDERS: Final = 4
"""The processes that compete for a lock."""

LOOP_KEYS: Final = 2000

_fork: Final = multiprocessing.get_context("fork")


class Workloads:
    """Each public method makes its objects with `source`, uses them for `seconds`, and returns the rate."""

    def __init__(self, source: Any, seconds: float) -> None:
        self._source = source
        self._seconds = seconds

    def flag(self) -> float:
        stop = self._source.Event()
        return _rate(stop.is_set, partial(self._repeat, stop.is_set))

    def flag_beside_writes(self) -> float:
        stop, data = self._source.Event(), self._source.dict(key=0)

        def write() -> int:
            self._repeat(partial(data.__setitem__, "key", 1))
            return 0

        return _rate(lambda: (stop.is_set(), data.copy()), partial(self._repeat, stop.is_set), write)

    def read(self) -> float:
        data = self._source.dict(key=0)
        return _rate(data.copy, partial(self._repeat, lambda: data["key"]))

    def loop_over_keys(self) -> float:
        data = self._source.dict(dict.fromkeys(range(LOOP_KEYS), 0))

        def loop() -> None:
            data[0] = 1  # so that no answer of the last loop is reused
            for key in list(data.keys()):
                data[key]

        return LOOP_KEYS * _rate(data.copy, partial(self._repeat, loop))

    def lock(self) -> float:
        lock = self._source.Lock()

        def pair() -> None:
            with lock:
                pass

        return _rate(pair, *[partial(self._repeat, pair)] * CONTENDERS)

    def queue(self) -> float:
        items = self._source.Queue(1000)

        def produce() -> int:
            self._repeat(partial(items.put, bytes(100)))
            items.put(None)
            return 0

        return _rate(items.qsize, produce, lambda: sum(1 for _ in iter(items.get, None)))

    def write(self) -> float:
        data = self._source.dict(key=0)
        return _rate(data.copy, partial(self._repeat, partial(data.__setitem__, "key", 1)))

    def counter(self) -> float:
        lock, total = self._source.Lock(), self._source.Value("i", 0)

        def add() -> None:
            with lock:
                total.value += 1

        return _rate(add, *[partial(self._repeat, add)] * CONTENDERS)

    def permanent_write(self) -> float:
        """Only dthreading has permanent data."""
        if type(self._source).__module__.startswith("multiprocessing"):
            return self.write()
        data = dthreading.Dict[str, int](name="permanent")
        return _rate(data.copy, partial(self._repeat, partial(data.__setitem__, "key", 1)))

    def _repeat(self, step: Callable[[], object]) -> int:
        count, end_s = 0, time.perf_counter() + self._seconds
        while not count or time.perf_counter() < end_s:
            step()
            count += 1
        return count


def _rate(warm_up: Callable[[], object], *works: Callable[[], int]) -> float:
    """Run each function in a process, and divide the sum of their results by the time that they took together."""
    ready, results = _fork.Barrier(len(works)), _fork.SimpleQueue()

    def run(work: Callable[[], int]) -> None:
        warm_up()
        ready.wait()
        began_s = time.perf_counter()
        results.put((work(), began_s, time.perf_counter()))

    processes = [_fork.Process(target=run, args=(work,), daemon=True) for work in works]
    for process in processes:
        process.start()
    running = {process.sentinel: process for process in processes}
    while running:  # in any order, since the others may wait for one that has failed
        for sentinel in running.keys() & wait(list(running)):
            (process := running.pop(sentinel)).join()
            assert process.exitcode == 0, "a process of the workload has failed"
    counts, began_s, ended_s = zip(*[results.get() for _ in processes], strict=True)
    return float(sum(counts) / (max(ended_s) - min(began_s)))


def main() -> None:
    with _fork.Manager() as theirs, dthreading.Manager() as ours:
        sources = {"dthreading": ours, "Manager": theirs, "multiprocessing": _fork}
        for line in sys.stdin:
            workload, source, seconds = line.split()
            print(getattr(Workloads(sources[source], float(seconds)), workload)(), flush=True)


if __name__ == "__main__":
    main()

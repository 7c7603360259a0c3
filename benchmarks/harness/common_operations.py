# SPDX-License-Identifier: Apache-2.0
"""The client of `wide_area`: times the common operations one by one, and the requests of a busy service."""

from __future__ import annotations

import itertools
import logging
import random
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import dthreading
from benchmarks.harness.worker import Client, obey
from dthreading.queue import Queue

ITEM = bytes(100)

WARM_UP_STEPS = 2
"""The first steps attach the objects, and are not counted."""


class OperationsClient(Client):
    """Adds the commands `operations` and `requests`."""

    def operations(self, count: int) -> dict[str, list[float]]:
        """Repeat each operation `count` times, and return the seconds that each took, by its title."""
        prefix = uuid.uuid4().hex
        numbers = itertools.count()
        lock = dthreading.Lock(name=f"{prefix}-lock")
        data = dthreading.Dict({"n": 0, "job": {}, "held": {}}, name=f"{prefix}-data")
        held = data["held"]
        jobs = Queue(name=f"{prefix}-jobs")

        def pair(lock: dthreading.Lock) -> None:
            with lock:
                pass

        def task() -> None:
            with jobs.task():
                pass

        def increment() -> None:
            with lock:
                data["n"] += 1

        steps: dict[str, Callable[[], object]] = {
            "a pair": lambda: pair(lock),
            "a pair of a new lock": lambda: pair(dthreading.Lock(name=f"{prefix}-{next(numbers)}")),
            "`d[k]`": lambda: data["n"],
            "`d[k] = v`": lambda: data.__setitem__("item", ITEM),
            "`put`": lambda: jobs.put(ITEM),
            "a `task()` block": task,
            "`with lock: d[k] += 1`": increment,
            '`d[k]["n"] = v`': lambda: data["job"].__setitem__("n", next(numbers)),
            '`job["n"] = v`, read earlier': lambda: held.__setitem__("n", next(numbers)),
        }
        return {
            title: [_seconds(step) for _ in range(WARM_UP_STEPS + count)][WARM_UP_STEPS:]
            for title, step in steps.items()
        }

    def requests(self, threads: int, pause_s: float, seconds: float) -> list[float]:
        """Make requests on each thread, `pause_s` apart on average, and return the seconds that each took.

        A request takes a new lock, and reads and writes an entry. Those of the first quarter are not counted.
        """
        prefix = uuid.uuid4().hex
        numbers = itertools.count()
        data = dthreading.Dict(dict.fromkeys(range(threads), ITEM), name=prefix)
        began = time.monotonic()

        def request(key: int) -> None:
            with dthreading.Lock(name=f"{prefix}-{next(numbers)}"):
                data[key] = data[key]

        def serve(key: int) -> list[float]:
            durations: list[float] = []
            while time.monotonic() < began + seconds or not durations:
                time.sleep(random.expovariate(1 / pause_s))
                duration = _seconds(lambda: request(key))
                if time.monotonic() > began + seconds / 4:
                    durations.append(duration)
            return durations

        with ThreadPoolExecutor(threads) as pool:
            return list(itertools.chain.from_iterable(pool.map(serve, range(threads))))


def _seconds(step: Callable[[], object]) -> float:
    began = time.perf_counter()
    step()
    return time.perf_counter() - began


if __name__ == "__main__":
    logging.disable()  # the benchmark kills leaders, and reads this output
    obey(OperationsClient())

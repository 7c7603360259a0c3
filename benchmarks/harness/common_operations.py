# SPDX-License-Identifier: Apache-2.0
"""The client of `wide_area`: times the common operations, also on Redis, and the requests of a busy service."""

import importlib
import itertools
import logging
import random
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager

import dthreading
from benchmarks.harness.worker import Client, obey
from dthreading.queue import Queue

ITEM = bytes(100)

WARM_UP_STEPS = 2
"""The first steps attach the objects, and are not counted."""

REDIS_LEASE_S = 10
"""Without an expiry, a dead holder would keep a Redis lock for ever. This is dthreading's default lease."""


class OperationsClient(Client):
    """Adds the commands `operations`, `compared`, `compared_on_redis` and `requests`."""

    def operations(self, count: int) -> dict[str, list[float]]:
        """Repeat each operation `count` times, and return the seconds that each took, by its title."""
        prefix = uuid.uuid4().hex
        numbers = itertools.count()
        lock = dthreading.Lock(name=f"{prefix}-lock")
        data = dthreading.Dict({"n": 0, "job": {}, "held": {}}, name=f"{prefix}-data")
        held = data["held"]
        jobs = Queue(name=f"{prefix}-jobs")

        def task() -> None:
            with jobs.task():
                pass

        def increment() -> None:
            with lock:
                data["n"] += 1

        steps: dict[str, Callable[[], object]] = {
            "a pair": lambda: _pair(lock),
            "a pair of a new lock": lambda: _pair(dthreading.Lock(name=f"{prefix}-{next(numbers)}")),
            "`d[k]`": lambda: data["n"],
            "`d[k] = v`": lambda: data.__setitem__("item", ITEM),
            "`put`": lambda: jobs.put(ITEM),
            "a `task()` block": task,
            "`with lock: d[k] += 1`": increment,
            '`d[k]["n"] = v`': lambda: data["job"].__setitem__("n", next(numbers)),
            '`job["n"] = v`, read earlier': lambda: held.__setitem__("n", next(numbers)),
        }
        return _time_each(steps, count)

    def compared(self, count: int) -> dict[str, list[float]]:
        """As `operations`, for a pair, a write and a read."""
        lock = dthreading.Lock(name="compared-lock")
        data = dthreading.Dict(name="compared-data")
        steps: dict[str, Callable[[], object]] = {
            "a pair": lambda: _pair(lock),
            "a write": lambda: data.__setitem__("item", ITEM),
            "a read": lambda: data["item"],
        }
        return _time_each(steps, count)

    def compared_on_redis(self, count: int, host: str, port: int) -> dict[str, list[float]]:
        """As `compared`, with redis-py's lock, `SET` and `GET`."""
        with importlib.import_module("redis").Redis(host, port) as data:
            lock = data.lock("compared-lock", timeout=REDIS_LEASE_S)
            steps: dict[str, Callable[[], object]] = {
                "a pair": lambda: _pair(lock),
                "a write": lambda: data.set("item", ITEM),
                "a read": lambda: data["item"],
            }
            return _time_each(steps, count)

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


def _pair(lock: AbstractContextManager[object]) -> None:
    with lock:
        pass


def _time_each(steps: dict[str, Callable[[], object]], count: int) -> dict[str, list[float]]:
    return {
        title: [_seconds(step) for _ in range(WARM_UP_STEPS + count)][WARM_UP_STEPS:] for title, step in steps.items()
    }


def _seconds(step: Callable[[], object]) -> float:
    began = time.perf_counter()
    step()
    return time.perf_counter() - began


if __name__ == "__main__":
    logging.disable()  # the benchmark kills leaders, and reads this output
    obey(OperationsClient())

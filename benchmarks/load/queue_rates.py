# SPDX-License-Identifier: Apache-2.0
"""Items a second between two processes: single calls, `task()` and batches, beside `multiprocessing` and Redis."""

import multiprocessing
import os
import statistics
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from benchmarks.harness import durable_redis
from benchmarks.harness.core import Options, Section, Table, group
from dthreading import queue

ITEM_BYTES = 100
FIRST_COUNT = 200
"""The items of the first turn, which only finds out how many a turn takes."""
WAIT_S = 120
"""For a turn."""

_FORK = multiprocessing.get_context("fork")


class Line(NamedTuple):
    """Both ends of one queue."""

    put: Callable[[list[bytes]], object]
    take: Callable[[int], int]
    """Takes and acknowledges up to that many items, and returns how many."""
    finish: Callable[[], object]
    """A round trip, after which all acknowledgements have arrived. It also connects."""


class Way(NamedTuple):
    """One way to move items. `open` is called in each of the two processes, with the queue's name."""

    open: Callable[[str], Line]
    batch: int = 1


def _single(name: str) -> Line:
    jobs: queue.Queue[bytes] = queue.Queue(name=name)

    def take(_: int) -> int:
        jobs.get()
        jobs.task_done()
        return 1

    return Line(lambda items: jobs.put(items[0]), take, jobs.qsize)


def _task(name: str) -> Line:
    jobs: queue.Queue[bytes] = queue.Queue(name=name)

    def take(_: int) -> int:
        with jobs.task():
            return 1

    return Line(lambda items: jobs.put(items[0]), take, jobs.qsize)


def _batches(name: str) -> Line:
    jobs: queue.Queue[bytes] = queue.Queue(name=name)

    def take(most: int) -> int:
        count = len(jobs.get_many(most))
        jobs.task_done(count)
        return count

    return Line(jobs.put_many, take, jobs.qsize)


def _tasks(name: str) -> Line:
    jobs: queue.Queue[bytes] = queue.Queue(name=name)

    def take(most: int) -> int:
        with jobs.tasks(most) as items:
            return len(items)

    return Line(jobs.put_many, take, jobs.qsize)


def _multiprocessing() -> Way:
    theirs: Any = _FORK.Queue()
    return Way(lambda _: Line(lambda items: theirs.put(items[0]), lambda _: bool(theirs.get()), theirs.qsize))


def _redis_list(connect: Callable[[], Any], name: str) -> Line:
    client = connect()

    def take(most: int) -> int:
        _, items = client.blmpop(0, 1, name, direction="LEFT", count=most)
        return len(items)

    return Line(lambda items: client.rpush(name, *items), take, client.ping)


def _rate(way: Way, count: int, name: str, environment: dict[str, str]) -> float:
    """Moves `count` items from a producer process to a consumer process."""
    start, seconds = _FORK.Barrier(2, timeout=WAIT_S), _FORK.Value("d")

    def connect() -> Line:
        os.environ.update(environment)
        line = way.open(name)
        line.finish()
        start.wait()
        return line

    def produce() -> None:
        items = [os.urandom(ITEM_BYTES) for _ in range(way.batch)]
        line = connect()
        for _ in range(count // way.batch):
            line.put(items)

    def consume() -> None:
        line, left, began = connect(), count, time.perf_counter()
        while left:
            left -= line.take(way.batch)
        line.finish()
        seconds.value = time.perf_counter() - began

    ends = [_FORK.Process(target=produce), _FORK.Process(target=consume)]
    for end in ends:
        end.start()
    try:
        for end in ends:
            end.join(WAIT_S)
            assert end.exitcode == 0, f"a process of {name!r} has failed"
    finally:
        for end in ends:
            end.kill()
    return count / float(seconds.value)


def run(options: Options) -> Section:
    section = Section("Items through a queue")
    section.notes.append(
        f"One producer, one consumer, {ITEM_BYTES} bytes an item, three durable replicas. Medians of alternating turns."
        " Redis syncs each write, has one copy, and its items are not acknowledged; `multiprocessing` stores nothing."
        f" Load {os.getloadavg()[0]:.1f}."
    )
    ways = {"multiprocessing.Queue": _multiprocessing(), "put, get, task_done": Way(_single), "put, task": Way(_task)}
    ways |= {f"put_many, get_many, task_done of {batch}": Way(_batches, batch) for batch in (100, 1000)}
    ways["put_many, tasks of 1000"] = Way(_tasks, 1000)
    with group(memory=False) as cluster, durable_redis.server() as connect:
        if connect is None:
            section.notes.append(durable_redis.LEFT_OUT)
        else:
            open_list = partial(_redis_list, connect)
            ways |= {f"Redis, RPUSH and BLMPOP of {batch}": Way(open_list, batch) for batch in (1, 100, 1000)}
        rates: dict[str, list[float]] = {label: [] for label in ways}
        for turn in range(1 + options.pick(5, 1)):
            for label, way in ways.items():
                wanted = int(rates[label][-1] * options.span_s(1.0, 0.3)) if turn else FIRST_COUNT
                count = max(5, wanted // way.batch) * way.batch
                rates[label].append(_rate(way, count, f"{label} {turn}", cluster.environment()))
    _report(section, {label: statistics.median(found[1:]) for label, found in rates.items()})
    return section


def _report(section: Section, rates: dict[str, float]) -> None:
    theirs, single = "multiprocessing.Queue", "put, get, task_done"
    rows = [[label, rate, rate / rates[single], rate / rates[theirs]] for label, rate in rates.items()]
    section.tables.append(Table(["", "items/s", "x single calls", "x multiprocessing"], rows))
    for label, floor, least in (
        ("put_many, get_many, task_done of 1000", theirs, 1.5),
        ("put_many, get_many, task_done of 100", single, 80),
        ("put, task", single, 1),
    ):
        measured, against = f"{rates[label]:.0f}/s", f"{floor} {rates[floor]:.0f}/s"
        section.goal(label, rates[label] / rates[floor], "x", measured=measured, floor=against, at_least=least)

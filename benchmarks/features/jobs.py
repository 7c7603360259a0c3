# SPDX-License-Identifier: Apache-2.0
"""What a named queue adds to `queue`, beside the same by hand. One thread puts each job, and then does it.

The other side keeps its jobs in memory, while the group syncs each put to disk.
"""

import collections
import contextlib
import itertools
import sched
from collections.abc import Iterator
from typing import Any

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import JOB, OURS, calling, queue, threading


class ByHand:
    """A queue with `task`, ids and lanes, as a program would build it on `queue.Queue`."""

    def __init__(self) -> None:
        self._ready = queue.Queue()
        self._mutex = threading.Lock()
        self._ids: set[object] = set()
        self._lanes: dict[object, collections.deque[Any]] = {}

    def put(self, item: object, id: object = None, lane: object = None) -> None:
        with self._mutex:
            if id in self._ids:
                return
            if id is not None:
                self._ids.add(id)
            if lane in self._lanes:
                self._lanes[lane].append((item, id, lane))
                return
            if lane is not None:
                self._lanes[lane] = collections.deque()
        self._ready.put((item, id, lane))

    @contextlib.contextmanager
    def task(self) -> Iterator[object]:
        item, id, lane = self._ready.get()
        yield item
        with self._mutex:
            self._ids.discard(id)
            if self._lanes.get(lane):
                self._ready.put(self._lanes[lane].popleft())
            else:
                self._lanes.pop(lane, None)
        self._ready.task_done()


def _jobs() -> Any:
    return queue.Queue(name="jobs") if OURS else ByHand()


@row("`put` and `task()`", "`queue`", None, 0)
@row("`put` and `task()` with an id", "a set of ids", "id", 0)
@row("`put` and `task()` with a lane", "a dict of deques", "lane", 0)
@row("`put` and `task()` among 5,000 lanes", "a dict of deques", "lane", 5000)
def task(label: str | None, backlog: int) -> Run:
    jobs, numbers = _jobs(), itertools.count()

    def put(into: Any, *queue_of_step: Any) -> None:
        into.put(*queue_of_step, JOB, **({label: next(numbers)} if label else {}))

    def once() -> None:
        put(jobs)
        with jobs.task():
            pass

    for _ in range(backlog // 1000):
        with threading.Transaction() if OURS else contextlib.nullcontext() as transaction:
            for _ in range(1000):
                put(*((transaction, jobs) if OURS else (jobs,)))
    return calling(once)


@row("refusing a duplicate", "a set of ids")
def duplicate() -> Run:
    jobs = _jobs()
    return calling(lambda: jobs.put(JOB, id=7))


@row("a job with a `delay` of 1 ms", "`sched`")
def delayed() -> Run:
    if not OURS:
        scheduler = sched.scheduler()
        return calling(lambda: (scheduler.enter(0.001, 0, int), scheduler.run()))
    jobs = _jobs()

    def once() -> None:
        jobs.put(JOB, delay=0.001)
        with jobs.task():
            pass

    return calling(once)


@row("`Postpone`", "`get` and `put`")
def postponed() -> Run:
    jobs = _jobs() if OURS else queue.Queue()
    jobs.put(JOB)

    def ours() -> None:
        with jobs.task():
            raise queue.Postpone(0)

    return calling(ours if OURS else lambda: (jobs.put(jobs.get()), jobs.task_done()))


@row("`put` and `task_from`, two queues", "a `PriorityQueue`", 2)
@row("`put` and `task_from`, 50 queues", "a `PriorityQueue`", 50)
def several(size: int) -> Run:
    if not OURS:
        ranked = queue.PriorityQueue()
        return calling(lambda: (ranked.put((size, JOB)), ranked.get(), ranked.task_done()))
    queues = [queue.Queue(name=f"jobs {number}") for number in range(size)]

    def once() -> None:
        queues[-1].put(JOB)
        with queue.task_from(*queues):
            pass

    return calling(once)


@row("1,000 jobs with `put_many` and `tasks()`", "`queue`", 1000)
def batch(size: int) -> Run:
    jobs, items = _jobs() if OURS else queue.Queue(), [(JOB[0], number) for number in range(size)]

    def ours() -> None:
        jobs.put_many(items)
        with jobs.tasks(size) as taken:
            assert len(taken) == size

    def theirs() -> None:
        for item in items:
            jobs.put(item)
        for _ in items:
            jobs.get()
            jobs.task_done()

    return calling(ours if OURS else theirs)

# SPDX-License-Identifier: Apache-2.0
"""The threads of one process. Their objects are at the top of a module, and so are in the group."""

import collections
import itertools
import time
from typing import Any

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import (
    JOB,
    OURS,
    CountedReaders,
    calling,
    contending,
    entering,
    feeding,
    forever,
    in_thread,
    queue,
    threading,
)

lock = threading.Lock()
reentrant = threading.RLock()
permits = threading.Semaphore(4)
stop = threading.Event()
changed = threading.Condition()
barrier = threading.Barrier(2)
jobs = queue.Queue()
few_jobs = queue.Queue(8)
ranked_jobs = queue.PriorityQueue()


@row("`with` a `Lock`", "`threading`", lock)
@row("`with` an `RLock`", "`threading`", reentrant)
@row("`with` a `Semaphore`", "`threading`", permits)
def holding(primitive: Any) -> Run:
    return entering(primitive)


@row("`with` a `Lock`, four threads", "`threading`")
def contended() -> Run:
    return contending(entering(lock), in_thread)


@row("`with` a `Lock`, under a `deadline`", "a timeout")
def under_deadline() -> Run:
    def ours() -> None:
        with threading.deadline(5), lock:
            pass

    def theirs() -> None:
        end_s = time.monotonic() + 5
        if lock.acquire(timeout=end_s - time.monotonic()):
            lock.release()

    return calling(ours if OURS else theirs)


@row("`with Lock(name=key)`, one key", "a dict of locks", 1)
@row("`with Lock(name=key)`, 10,000 keys", "a dict of locks", 10_000)
def lock_by_key(size: int) -> Run:
    keys = itertools.cycle([f"user {number}" for number in range(size)])
    locks: dict[str, Any] = collections.defaultdict(threading.Lock)

    def once() -> None:
        with threading.Lock(name=next(keys)) if OURS else locks[next(keys)]:
            pass

    return calling(once)


@row("reading under a `ReadWriteLock`", "two locks")
def reading() -> Run:
    return entering(threading.ReadWriteLock(name="table").reader if OURS else CountedReaders())


@row("`is_set`", "`threading`")
def flag() -> Run:
    return calling(stop.is_set)


@row("`wait` for an `Event` that is set", "`threading`")
def open_gate() -> Run:
    stop.set()
    return calling(stop.wait)


@row("`set` and `clear`", "`threading`")
def toggle() -> Run:
    return calling(lambda: (stop.set(), stop.clear()))


@row("`notify_all` without waiters", "`threading`")
def notify() -> Run:
    def once() -> None:
        with changed:
            changed.notify_all()

    return calling(once)


@row("two threads wake each other at a `Condition`", "`threading`")
def take_turns() -> Run:
    turn = [0]

    def play(me: int) -> None:
        with changed:
            changed.wait_for(lambda: turn[0] == me)
            turn[0] = 1 - me
            changed.notify()

    in_thread(forever, lambda: play(1))
    return calling(lambda: play(0))


@row("a `Barrier` of two", "`threading`")
def meet() -> Run:
    in_thread(forever, barrier.wait)
    return calling(barrier.wait)


@row("a job", "`queue`", jobs, JOB)
@row("a job of 1 MB", "`queue`", jobs, bytes(10**6))
@row("a job with `maxsize=8`", "`queue`", few_jobs, JOB)
@row("a job through a `PriorityQueue`", "`queue`", ranked_jobs, JOB)
def job(line: Any, item: object) -> Run:
    return feeding(line, item, in_thread)


@row("`qsize`", "`queue`")
def size() -> Run:
    return calling(jobs.qsize)


@row("starting and joining a `Thread`", "`threading`")
def thread() -> Run:
    def once() -> None:
        started = threading.Thread(target=int)
        started.start()
        started.join()

    return calling(once)

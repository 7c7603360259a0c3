# SPDX-License-Identifier: Apache-2.0
"""Objects that are made in a function, and so stay in their process."""

import os
from typing import Any

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import (
    OURS,
    CountedReaders,
    asyncio,
    calling,
    entering,
    entering_async,
    passing_async,
    queue,
    threading,
)


@row("making a `Lock`", "`threading`", threading, "Lock", at_most=26)
@row("making a `Queue`", "`queue`", queue, "Queue")
@row("making an asyncio `Event`", "`asyncio`", asyncio, "Event")
def making(module: Any, kind: str) -> Run:
    make = getattr(module, kind)
    return calling(lambda: make())  # noqa: PLW0108 - an ordinary call in a function


@row("`with` a `Lock`", "`threading`", "Lock", at_most=2)
@row("`with` an `RLock`", "`threading`", "RLock", at_most=2.5)
@row("`with` a `Semaphore`", "`threading`", "Semaphore", at_most=2.5)
def holding(kind: str) -> Run:
    return entering(getattr(threading, kind)())


@row("reading under a `ReadWriteLock`", "two locks")
def reading() -> Run:
    return entering(threading.ReadWriteLock().reader if OURS else CountedReaders())


@row("`is_set`", "`threading`", at_most=2.5)
def flag() -> Run:
    return calling(threading.Event().is_set)


@row("a put and a get", "`queue`", "Queue", at_most=1.3)
@row("a put and a get at a `SimpleQueue`", "`queue`", "SimpleQueue", at_most=8)
def passing(kind: str) -> Run:
    items = getattr(queue, kind)()

    def run(count: int) -> None:
        for _ in range(count):
            items.put(None)
            items.get()

    return run


@row("`async with` a `Lock`", "`asyncio`")
def holding_async() -> Run:
    return entering_async(asyncio.Lock())


@row("a job through an asyncio `Queue`", "`asyncio`")
def job_async() -> Run:
    return passing_async(asyncio.Queue())


@row("making 1,000 locks, and a fork", "`threading`", 1000)
def fork(size: int) -> Run:
    def once() -> object:
        locks = [threading.Lock() for _ in range(size)]
        if not (child := os.fork()):
            os._exit(0)
        os.waitpid(child, 0)
        return locks

    return calling(once)

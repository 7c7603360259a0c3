# SPDX-License-Identifier: Apache-2.0
"""Forked processes that share queues, locks and values, beside plain `multiprocessing`."""

from typing import Any, Final

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import (
    JOB,
    OURS,
    calling,
    contending,
    entering,
    feeding,
    forever,
    forking,
    in_child,
    queue,
    records,
    threading,
)

BESIDE: Final = "`multiprocessing`"

source: Any = threading if OURS else forking


@row("a job", BESIDE, lambda: JOB)
@row("a job of 100 KB", BESIDE, lambda: bytes(10**5), at_most=14)
@row("a job of 20 MB", BESIDE, lambda: bytes(2 * 10**7), at_most=4.5)
@row("a job of 1,000 records", BESIDE, lambda: records(1000))
def job(make_item: Any) -> Run:
    return feeding(queue.Queue() if OURS else forking.JoinableQueue(), make_item(), in_child)


@row("`with` a `Lock`, four processes", BESIDE)
def contended() -> Run:
    return contending(entering(source.Lock()), in_child)


@row("`+=` on a `Value` under its lock, four processes", BESIDE)
def counter() -> Run:
    total = source.Value("q", 0)

    def add() -> None:
        with total.get_lock():
            total.value += 1

    return contending(calling(add), in_child)


@row("two processes wake each other at semaphores", BESIDE)
def signals() -> Run:
    there, back = source.Semaphore(0), source.Semaphore(0)
    in_child(forever, lambda: (there.acquire(), back.release()))
    return calling(lambda: (there.release(), back.acquire()))


@row("writing and reading an `Array` of 10", BESIDE, 10)
@row("writing and reading an `Array` of 10,000", BESIDE, 10_000)
def array(size: int) -> Run:
    numbers, values = source.Array("d", size), [number / 2 for number in range(size)]
    in_child(len, numbers)

    def once() -> None:
        numbers[:] = values
        assert numbers[:] == values

    return calling(once)


@row("a child that takes a lock, and ends", BESIDE)
def short_child() -> Run:
    hold = entering(source.Lock())

    def once() -> None:
        child = forking.Process(target=hold, args=(1,))
        child.start()
        child.join()

    return calling(once)

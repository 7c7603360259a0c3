# SPDX-License-Identifier: Apache-2.0
"""`dthreading.futures.Executor` beside `ProcessPoolExecutor`, with no batching by the caller."""

import functools
import multiprocessing
import time
from concurrent.futures import ProcessPoolExecutor
from typing import Any, Final

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import OURS, calling
from dthreading.futures import Executor

BESIDE: Final = "`ProcessPoolExecutor`"


def _pool(workers: int, name: str | None = None) -> Any:
    return Executor(workers, name=name) if OURS else ProcessPoolExecutor(workers)


@row("a call", BESIDE, None, 0)
@row("a call with 1 MB", BESIDE, None, 10**6)
@row("a call of a named pool", BESIDE, "pool", 0)
@row("a call of a named pool with 1 MB", BESIDE, "pool", 10**6)
def call(name: str | None, size: int) -> Run:
    pool, argument = _pool(2, name), bytes(size)
    return calling(lambda: pool.submit(len, argument).result())


@row("a `map` of 1,000 empty calls", BESIDE, None, abs, range(1000))
@row("a `map` of 1,000 empty calls in a named pool", BESIDE, "pool", abs, range(1000))
@row("a `map` of 8 calls of 20 ms", BESIDE, None, time.sleep, [0.02] * 8, at_most=1.25)
@row(
    "a `map` of 100 calls of a `partial` with 300 KB",
    BESIDE,
    None,
    functools.partial(isinstance, bytes(300_000)),
    [int] * 100,
)
def mapping(name: str | None, function: Any, arguments: Any) -> Run:
    pool = _pool(4, name)
    return calling(lambda: list(pool.map(function, arguments)))


@row("a `map` of 10,000 empty calls", "`chunksize=1000`", 10_000)
def chunks(size: int) -> Run:
    pool = _pool(2)
    return calling(lambda: list(pool.map(abs, range(size), chunksize=1000)))


@row("spawning two workers for one call", BESIDE)
def starting() -> Run:
    kind = Executor if OURS else ProcessPoolExecutor

    def once() -> None:
        with kind(2, mp_context=multiprocessing.get_context("spawn")) as pool:
            pool.submit(abs, 1).result()

    return calling(once)

# SPDX-License-Identifier: Apache-2.0
"""Replicated classes, beside the same class in a `BaseManager` of `multiprocessing`, which stores nothing."""

import collections
import contextlib
import fcntl
import functools
import itertools
import time
from multiprocessing.managers import BaseManager
from pathlib import Path
from typing import Any, Final

from benchmarks.features.rows import Run, row
from benchmarks.features.sides import OURS, calling, forking, in_thread, queue, records, scratch_file
from dthreading.coordination import Config, Election, follow
from dthreading.objects import named, reads, replicated
from dthreading.objects.ready import RateLimiter

BESIDE: Final = "`BaseManager`"
CALLS_A_MINUTE: Final = 10**6


class Stock:
    def __init__(self, size: int) -> None:
        self.items = {number: {"count": 0} for number in range(size)}

    def add(self, key: int) -> None:
        self.items[key]["count"] += 1

    @reads
    def count(self, key: int) -> int:
        return self.items[key]["count"]

    def echo(self, value: object) -> object:
        return value


class Window:
    """The usual rate limiter: the times of the last minute's calls."""

    def __init__(self) -> None:
        self._times: collections.deque[float] = collections.deque()

    def try_spend(self) -> bool:
        now_s = time.monotonic()
        while self._times and self._times[0] <= now_s - 60:
            self._times.popleft()
        if len(self._times) >= CALLS_A_MINUTE:
            return False
        self._times.append(now_s)
        return True


def _served(kind: type, *arguments: object) -> Any:
    BaseManager.register("make", kind)
    manager = BaseManager(ctx=forking)
    manager.start()
    return manager.make(*arguments)


def _stock(size: int) -> Any:
    return named("stock", replicated(Stock), size) if OURS else _served(Stock, size)


@row("a method, with 10 entries", BESIDE, 10, "add", 7)
@row("a method, with 20,000 entries", BESIDE, 20_000, "add", 7)
@row("a method that `@reads`", BESIDE, 10, "count", 7)
@row("a method that takes and returns 1,000 records", BESIDE, 10, "echo", records(1000))
def method(size: int, name: str, argument: object) -> Run:
    return calling(functools.partial(getattr(_stock(size), name), argument))


@row("`try_spend` of a `RateLimiter`", "a deque in a `BaseManager`")
def limiter() -> Run:
    return calling((named("limit", RateLimiter, CALLS_A_MINUTE, 60) if OURS else _served(Window)).try_spend)


@row("`leading` of an `Election`", "`fcntl.flock`")
def election() -> Run:
    election = named("leader", Election) if OURS else None

    def ours() -> None:
        with election.leading("me"):
            pass

    def theirs() -> None:
        with Path(scratch_file("leader")).open("a") as file:
            fcntl.flock(file, fcntl.LOCK_EX)

    return calling(ours if OURS else theirs)


@row("a change reaches `follow`, 10 settings", "a `Manager`'s dict and `Event`", 10)
@row("a change reaches `follow`, 200 settings", "a `Manager`'s dict and `Event`", 200)
def following(size: int) -> Run:
    seen, numbers = queue.SimpleQueue(), itertools.count()
    if OURS:
        settings = named("settings", Config)
        change, states = settings.set, follow(settings)
    else:
        manager = forking.Manager()
        settings, changed = manager.dict(), manager.Event()
        states = ((changed.wait(), changed.clear(), settings.copy())[-1] for _ in itertools.count())

        def change(key: str, value: int) -> None:
            settings[key] = value
            changed.set()

    def watch() -> None:
        with contextlib.suppress(EOFError, ConnectionError):  # the standard Manager ends before this thread
            for state in states:
                seen.put(state["key 0"])

    def once() -> None:
        change("key 0", number := next(numbers))
        while seen.get() != number:
            pass

    for number in range(size):
        change(f"key {number}", -1)
    in_thread(watch)
    return calling(once)

# SPDX-License-Identifier: Apache-2.0
"""Compares kept locks and semaphores with the same program under DTHREADING_KEEP_LOCKS=0, in interleaved runs."""

import contextlib
import json
import statistics
import sys
import threading
import time
from typing import Any

from benchmarks.harness.core import Options, Section, group
from benchmarks.harness.worker import Worker

OTHER_CALLS = 100

MAKING = {
    "a module": "for _ in turns: made.append(Lock(name='orders'))",
    "a function": "def make(): return Lock(name='orders')\nfor _ in turns: made.append(make())",
    "a constructor": "class Shop:\n def __init__(self): made.append(Lock(name='orders'))\nfor _ in turns: Shop()",
}
"""Code that creates a named lock in each iteration, for each kind of call site."""


class Program(Worker):
    """A process that runs `Client`."""

    command = ("benchmarks.latency.kept_locks",)


def run(options: Options) -> Section:
    section = Section("Kept locks")
    rounds, seconds = options.pick(7, 3), options.span_s(0.5, 0.3)
    with group(memory=False) as cluster, contextlib.ExitStack() as stack:
        on, other_on, off, other_off = (
            stack.enter_context(Program(cluster, DTHREADING_KEEP_LOCKS=keeps)) for keeps in "1100"
        )
        sides = {"on": (on, other_on), "off": (off, other_off)}
        turns = [{side: _turn(*sides[side], f"{side} {n}", seconds) for side in sides} for n in range(rounds)]
        making = {place: on.ask("make", place) for place in MAKING}
    kept, plain = ({what: statistics.median(t[side][what] for t in turns) for what in turns[0][side]} for side in sides)
    for what, value, unit, limit in (
        ("uncontended pair", kept["alone"] * 1e6, "us", {"at_most": 10}),
        ("pairs of four busy threads", plain["four"] / kept["four"], "x", {"at_least": 10}),
        ("semaphore: uncontended pair", kept["permit"] * 1e6, "us", {"at_most": 10}),
        ("semaphore: pairs of four busy threads", plain["permits"] / kept["permits"], "x", {"at_least": 10}),
        ("pairs with a new proxy for each", plain["anew"] / kept["anew"], "x", {"at_least": 10}),
        ("pair, shared by two processes", kept["shared"] / plain["shared"], "x", {"at_most": 1.1}),
        ("first acquire of a second process", (kept["first"] - plain["first"]) * 1e3, "ms more", {"at_most": 5}),
        ("other calls while holding a kept lock", kept["other"] / plain["other"], "x", {"at_most": 1.1}),
    ):
        key = list(kept)[len(section.figures)]
        measured, floor = f"{kept[key] * 1e6:.1f} us", f"not kept {plain[key] * 1e6:.0f} us"
        section.goal(what, value, unit, measured=measured, floor=floor, **limit)
    for place, seconds in making.items():
        section.add(f"creating a named lock in {place}", seconds * 1e6, "us", 5)
    return section


def _turn(first: Program, second: Program, name: str, seconds: float) -> dict[str, float]:
    """Run one round, and return the seconds of each measurement in the order of the table."""
    found = {"alone": first.ask("pairs", f"{name} a", 1, seconds), "four": first.ask("pairs", f"{name} b", 4, seconds)}
    for what, threads, kind in (("permit", 1, "Semaphore"), ("permits", 4, "Semaphore"), ("anew", 1, "anew")):
        found[what] = first.ask("pairs", f"{name} {what}", threads, seconds, kind)
    second.ask("first", f"{name} c")
    second.start("pairs", f"{name} c", 1, seconds)
    found["shared"] = (first.ask("pairs", f"{name} c", 1, seconds) + second.answer()) / 2
    first.ask("spin", f"{name} d")
    found["first"] = second.ask("first", f"{name} d")
    first.ask("stop")
    found["other"] = first.ask("other", f"{name} e")
    return found


class Client:
    """The worker process's side: each method is a command."""

    def __init__(self) -> None:
        import dthreading  # noqa: PLC0415 - the parent process must not load the client

        self._dthreading = dthreading
        self._locks: dict[str, Any] = {}
        self._threads: list[threading.Thread] = []
        self._counts: list[int] = []

    def _lock(self, name: str) -> Any:
        return self._locks.setdefault(name, self._dthreading.Lock(name=name))

    def spin(self, name: str, threads: int = 1, kind: str = "Lock") -> None:
        """Start threads that make pairs, and return once they have made enough for the lock to be kept."""
        lock = self._dthreading.Semaphore(2, name=name) if kind == "Semaphore" else self._lock(name)
        self._counts = [0]

        def work(count: list[int]) -> None:
            while self._counts is count:
                with lock:
                    count[0] += 1

        def work_anew(count: list[int]) -> None:
            while self._counts is count:
                with self._dthreading.Lock(name=f"{name} anew"):
                    count[0] += 1

        target = work_anew if kind == "anew" else work
        self._threads = [threading.Thread(target=target, args=(self._counts,)) for _ in range(threads)]
        for thread in self._threads:
            thread.start()
        while self._counts[0] < 100:
            time.sleep(0.01)

    def stop(self) -> None:
        self._counts = []
        for thread in self._threads:
            thread.join()

    def pairs(self, name: str, threads: int, seconds: float, kind: str = "Lock") -> float:
        """Return the seconds per pair."""
        self.spin(name, threads, kind)
        began, before = time.perf_counter(), self._counts[0]
        time.sleep(seconds)
        took, pairs = time.perf_counter() - began, self._counts[0] - before
        self.stop()
        return took / max(pairs, 1)

    def make(self, place: str) -> float:
        """Return the CPU seconds to create one lock, including the loop's overhead."""
        code, turns, times = compile(MAKING[place], __file__, "exec"), range(500), []
        for _ in range(21):
            module = {"__name__": "shop", "Lock": self._dthreading.Lock, "turns": turns, "made": []}
            began = time.thread_time()
            exec(code, module)
            times.append((time.thread_time() - began) / len(turns))
        return statistics.median(times)

    def first(self, name: str) -> float:
        """Return the seconds that the first acquire takes."""
        lock, began = self._lock(name), time.perf_counter()
        with lock:
            return time.perf_counter() - began

    def other(self, name: str) -> float:
        """Return the seconds that `Event.set` takes while a kept lock is held."""
        event, times = self._dthreading.Event(name=f"{name} event"), []
        for _ in range(2 * OTHER_CALLS):
            with self._lock(name):
                began = time.perf_counter()
                event.set()
                times.append(time.perf_counter() - began)
        return statistics.median(times[OTHER_CALLS:])


if __name__ == "__main__":
    client = Client()
    for line in sys.stdin:
        word, *arguments = json.loads(line)
        print(json.dumps(getattr(client, word)(*arguments)), flush=True)

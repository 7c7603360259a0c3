# SPDX-License-Identifier: Apache-2.0
"""A multi-threaded client process: each thread has one role, and all start and stop by the machine's clock.

It runs as a script and imports nothing from the benchmarks, so it works with any revision of `dthreading` on the
path. Commands are JSON arrays on standard input, one per line: ["prepare", [[role, {parameters}], ...]] creates
the objects; ["run", warm_until, until] replies with what each thread did between those two times.
"""

import itertools
import json
import mmap
import struct
import sys
import threading
import time
from typing import Any

import dthreading
import dthreading.queue

now = time.monotonic
NOBODY = 0
FEW = 2
"""A client that reports latencies continues until it has more samples than this, however short the window."""


class Page:
    """An integer shared by all client processes of this machine, such as the last holder or whose turn it is."""

    def __init__(self, path: str) -> None:
        with open(path, "r+b") as file:  # noqa: PTH123 - a script that starts often
            self._map = mmap.mmap(file.fileno(), 8)

    def get(self) -> int:
        return int(struct.unpack("<q", self._map[:8])[0])

    def put(self, number: int) -> None:
        self._map[:8] = struct.pack("<q", number)


class Pairs:
    """Acquires and releases its own lock or a shared semaphore. With `times`, it reports each pair's latency."""

    def __init__(self, name: str, permits: int = 0, times: bool = False, **_: Any) -> None:
        self._object = dthreading.Semaphore(permits, name=name) if permits else dthreading.Lock(name=name)
        self._times = times
        with self._object:
            pass

    def run(self, warm_until: float, until: float) -> dict[str, Any]:
        acquire, release = self._object.acquire, self._object.release
        marks = []
        while True:
            acquire()
            release()
            at = now()
            if at >= warm_until:
                marks.append(at)
            if at > until and (len(marks) > FEW or not self._times):
                break
        took = [b - a for a, b in itertools.pairwise(marks)] if self._times else []
        return {"done": len(marks) - (not self._times), "times": took}


class Signals(Pairs):
    """Takes a signal from its own semaphore, and sends the next one."""

    def __init__(self, name: str, **_: Any) -> None:
        self._object = dthreading.Semaphore(0, name=name)
        self._times = True
        self._object.release()


class Bystander:
    """Attaches to a lock but never acquires it."""

    def __init__(self, name: str, **_: Any) -> None:
        self._lock = dthreading.Lock(name=name)
        self._lock.locked()

    def run(self, _warm_until: float, _until: float) -> dict[str, Any]:
        return {"done": 0}


class Shared:
    """Contends for a lock that all clients share. Counts hand-offs, and fails if mutual exclusion is violated."""

    def __init__(self, name: str, page: str, index: int, **_: Any) -> None:
        self._lock = dthreading.Lock(name=name)
        self._page = Page(page)
        self._me = index + 1

    def run(self, warm_until: float, until: float) -> dict[str, Any]:
        acquire, release, page, me = self._lock.acquire, self._lock.release, self._page, self._me
        done = hand_offs = 0
        while True:
            acquire()
            last = page.get()
            page.put(-me)
            at = now()
            if last < NOBODY or page.get() != -me:
                raise AssertionError("two clients hold the lock")
            page.put(me)
            release()
            if at > until:
                return {"done": done, "hand_offs": hand_offs}
            if at >= warm_until:
                done += 1
                hand_offs += last != me


class PingPong:
    """One of two clients that pass a turn back and forth through a condition."""

    OVER = 2

    def __init__(self, name: str, page: str, index: int, **_: Any) -> None:
        self._condition = dthreading.Condition(name=name)
        self._page = Page(page)
        self._me = index

    def run(self, warm_until: float, until: float) -> dict[str, Any]:
        page, condition, me = self._page, self._condition, self._me
        done = 0
        while True:
            with condition:
                while page.get() == 1 - me:
                    condition.wait()
                at = now()
                over = page.get() == self.OVER or at > until
                page.put(self.OVER if over else 1 - me)
                condition.notify()
            if over:
                return {"done": done}
            done += at >= warm_until


class Meeting:
    """Waits at a barrier of all clients. The first client announces the last cycle, so that all stop together."""

    def __init__(self, name: str, page: str, index: int, parties: int, **_: Any) -> None:
        self._barrier = dthreading.Barrier(parties, name=name)
        self._page = Page(page)
        self._me = index

    def run(self, warm_until: float, until: float) -> dict[str, Any]:
        done = cycle = 0
        while True:
            cycle += 1
            if self._me == 0 and now() > until:
                self._page.put(cycle)
            self._barrier.wait()
            done += warm_until <= now() <= until
            if self._page.get() == cycle:
                return {"done": done}


ITEM = b"x" * 100
LAST = b""


class Producer:
    """Puts items on a queue of size 100 as fast as possible, then one sentinel for each of its consumers."""

    def __init__(self, name: str, lasts: int = 1, **_: Any) -> None:
        self._queue = dthreading.queue.Queue(100, name=name)
        self._lasts = lasts

    def run(self, _: float, until: float) -> dict[str, Any]:
        while now() < until:
            self._queue.put(ITEM)
        for _ in range(self._lasts):
            self._queue.put(LAST)
        return {"done": 0}


class Consumer:
    """Gets items until it receives a sentinel. With `reports`, it calls `task_done` for each."""

    def __init__(self, name: str, reports: bool = False, **_: Any) -> None:
        self._queue = dthreading.queue.Queue(100, name=name)
        self._reports = reports

    def run(self, warm_until: float, until: float) -> dict[str, Any]:
        done = 0
        while self._queue.get() != LAST:
            if self._reports:
                self._queue.task_done()
            done += warm_until <= now() <= until
        return {"done": done}


class Batches:
    """Puts `size` items with one call, and gets them with another."""

    def __init__(self, name: str, size: int, **_: Any) -> None:
        self._queue = dthreading.queue.Queue(name=name)
        self._items = [ITEM] * size

    def run(self, warm_until: float, until: float) -> dict[str, Any]:
        done = 0
        while (at := now()) <= until:
            self._queue.put_many(self._items)
            taken = self._queue.get_many(len(self._items))
            done += len(taken) if at >= warm_until else 0
        return {"done": done}


class Counting:
    """Writes one key of a Dict that all clients share: by assignment, `increment` or `change`."""

    def __init__(self, name: str, how: str, **_: Any) -> None:
        counts: dthreading.Dict[str, int] = dthreading.Dict(name=name)
        counts.setdefault("hits", 0)
        self._write = {
            "write": lambda: counts.__setitem__("hits", 1),
            "increment": lambda: counts.increment("hits"),
            "change": lambda: counts.change("hits", self._plus_one),
        }[how]
        self._attempts = 0

    def _plus_one(self, hits: int) -> int:
        self._attempts += 1
        return hits + 1

    def run(self, warm_until: float, until: float) -> dict[str, Any]:
        done = calls = 0
        while (at := now()) <= until:
            self._write()
            done, calls = done + (at >= warm_until), calls + 1
        return {"done": done, "calls": calls, "attempts": self._attempts}


ROLES: dict[str, Any] = {
    each.__name__: each
    for each in (Pairs, Signals, Bystander, Shared, PingPong, Meeting, Producer, Consumer, Batches, Counting)
}


class Threads:
    """The threads of this process: `prepare` creates their roles, and `run` runs them."""

    def __init__(self) -> None:
        self._roles: list[Any] = []

    def prepare(self, wanted: list[tuple[str, dict[str, Any]]]) -> int:
        self._roles = [ROLES[role](**parameters) for role, parameters in wanted]
        return len(self._roles)

    def run(self, warm_until: float, until: float) -> list[Any]:
        found: list[Any] = [None] * len(self._roles)

        def play(number: int) -> None:
            try:
                found[number] = self._roles[number].run(warm_until, until)
            except Exception as error:  # noqa: BLE001 - reported to the benchmark, which then fails
                found[number] = {"error": repr(error)}

        threads = [threading.Thread(target=play, args=(number,)) for number in range(len(found))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return found


def main() -> None:
    """Execute commands from standard input until it is closed."""
    threads = Threads()
    for line in sys.stdin:
        what, *arguments = json.loads(line)
        print(json.dumps(getattr(threads, what)(*arguments)), flush=True)


if __name__ == "__main__":
    main()

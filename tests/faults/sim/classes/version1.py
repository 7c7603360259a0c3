# SPDX-License-Identifier: Apache-2.0
"""User classes that run in the simulated workers, and directly in the model that checks their results."""

import time
from collections import deque

from dthreading.objects import at, caller, left, reads, then, when


class Depot:
    """A bounded store: putters wait for room, and takers wait for goods."""

    def __init__(self, room: int) -> None:
        self.room = room
        self.goods: deque[int] = deque()
        self.given: dict[str, int] = {}

    @when(lambda self: len(self.goods) < self.room)
    def put(self, item: int) -> int:
        self.goods.append(item)
        return len(self.goods)

    @when(lambda self: self.goods)
    def take(self) -> int:
        self.given[caller()] = self.given.get(caller(), 0) + 1
        return self.goods.popleft()

    def spoil(self, item: int) -> None:
        """Fail halfway, so that the changes must be rolled back."""
        self.goods.clear()
        self.given["nobody"] = item
        raise LookupError(item)

    def crash(self) -> str:
        """Stand in for a method that crashes its worker: see `class_workers`."""
        self.goods.clear()
        return "crashed"

    @reads
    def sight(self) -> list[object]:
        return [list(self.goods), self.given]


class Gate:
    """A gate that opens for several callers at once, and leases that end on time or with their holders."""

    def __init__(self, size: int, seconds: float) -> None:
        self.size = size
        self.seconds = seconds
        self.here = 0
        self.rounds = 0
        self.leases: list[tuple[float, str]] = []

    def meet(self) -> int:
        number = self.rounds
        self.here += 1
        if self.here == self.size:
            self.here = 0
            self.rounds += 1
        return then(self._goes_on, number)

    @when(lambda self, number: self.rounds > number)
    def _goes_on(self, number: int) -> int:
        return self.rounds - number

    @when(lambda self: len(self.leases) < self.size)
    def lease(self) -> float:
        ends = time.time() + self.seconds
        self.leases.append((ends, caller()))
        return ends

    @left
    def _left(self, who: str) -> None:
        self.leases = [lease for lease in self.leases if lease[1] != who]

    @at(lambda self: min(self.leases)[0] if self.leases else None)
    def _late(self) -> None:
        """Expire one lease, even if several are due."""
        self.leases.remove(min(self.leases))


class Crew(Gate):
    """Version 1."""

    @reads
    def sight(self) -> list[object]:
        return [self.here, self.rounds, self.leases]

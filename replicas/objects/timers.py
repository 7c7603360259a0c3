# SPDX-License-Identifier: Apache-2.0
"""A heap of timers, at most one for each object."""

from __future__ import annotations

from heapq import heapify, heappop, heappush

__all__ = ["Timers"]


class Timers:
    """Wake-up times, in any one unit, by object number."""

    def __init__(self) -> None:
        self.due: dict[int, int] = {}
        # Invariant: each item of `due` is in the heap, as (time, number). Other items of the heap are out of date.
        self._heap: list[tuple[int, int]] = []
        self.earliest: int | None = None
        """The earliest time, which is at the top of the heap."""

    def set(self, number: int, due: int | None) -> None:
        """Replaces that object's timer; None cancels it."""
        if due is None:
            self.due.pop(number, None)
        elif self.due.get(number) != due:
            self.due[number] = due
            heappush(self._heap, (due, number))
        if len(self._heap) > 2 * len(self.due) + 64:
            self._heap = [(time, number) for number, time in self.due.items()]
            heapify(self._heap)
        self.earliest = None
        while self._heap:
            time, first = self._heap[0]
            if self.due.get(first) == time:
                self.earliest = time
                return
            heappop(self._heap)

    def take(self, now: int) -> list[int]:
        """Removes and returns the objects that are due, earliest first."""
        taken: list[int] = []
        while self.earliest is not None and self.earliest <= now:
            _, number = self._heap[0]
            self.set(number, None)
            taken.append(number)
        return taken

    def first(self, now: int, most: int) -> list[int]:
        """The first `most` objects that are due, earliest first. Their timers stay."""
        found: dict[int, int] = {}
        while self._heap and self._heap[0][0] <= now and len(found) < most:
            time, number = heappop(self._heap)
            if self.due.get(number) == time:
                found[number] = time
        for number, time in found.items():
            heappush(self._heap, (time, number))
        return list(found)

# SPDX-License-Identifier: Apache-2.0
"""A heap of timers, at most one for each object."""

from heapq import heapify, heappop, heappush
from typing import Final

__all__ = ["Timers"]

_STALE_ALLOWED: Final = 64
"""The heap is rebuilt when its outdated items outnumber the others by more than this."""


class Timers:
    """Wake-up times, in any one unit, by object number.

    Removing an item from the middle of a heap is slow, so a replaced or cancelled timer stays there until it reaches
    the top, or the heap is rebuilt.
    """

    def __init__(self) -> None:
        self.due: dict[int, int] = {}
        """The time of each timer, by the number of its object."""
        # Invariant: each item of `due` is in the heap, as (time, number). Other items of the heap are out of date.
        self._heap: list[tuple[int, int]] = []
        self.earliest: int | None = None
        """The earliest time, which is at the top of the heap; None if no timer is set."""

    def set(self, number: int, due: int | None) -> None:
        """Sets the timer of the object `number` to `due`, or cancels it if `due` is None."""
        if due is None:
            self.due.pop(number, None)
        elif self.due.get(number) != due:
            self.due[number] = due
            heappush(self._heap, (due, number))
        if len(self._heap) > 2 * len(self.due) + _STALE_ALLOWED:
            self._heap = [(time, owner) for owner, time in self.due.items()]
            heapify(self._heap)
        # Discard outdated items until a current one is at the top.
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
        """Returns up to `most` objects that are due, earliest first, without removing their timers.

        A heap can be read in order only by popping, so the items are pushed back afterwards.
        """
        popped: dict[int, int] = {}
        while self._heap and len(popped) < most:
            time, number = self._heap[0]
            if time > now:
                break
            heappop(self._heap)
            if self.due.get(number) == time:
                popped[number] = time
        for number, time in popped.items():
            heappush(self._heap, (time, number))
        return list(popped)

# SPDX-License-Identifier: Apache-2.0
"""A heap of timers, at most one for each object."""

from __future__ import annotations

from heapq import heapify, heappop, heappush

__all__ = ["Timers"]


class Timers:
    """Wake-up times by object number."""

    def __init__(self) -> None:
        self._due: dict[int, int] = {}
        # Invariant: each item of _due is in the heap, as (time, number). Other items of the heap are out of date.
        self._heap: list[tuple[int, int]] = []
        self.next_ms: int | None = None
        """The earliest time, which is at the top of the heap."""

    def set(self, number: int, due_ms: int | None) -> None:
        """Replaces that object's timer; None cancels it."""
        if due_ms is None:
            self._due.pop(number, None)
        elif self._due.get(number) != due_ms:
            self._due[number] = due_ms
            heappush(self._heap, (due_ms, number))
        if len(self._heap) > 2 * len(self._due) + 64:
            self._heap = [(due, number) for number, due in self._due.items()]
            heapify(self._heap)
        self.next_ms = None
        while self._heap:
            first_ms, first = self._heap[0]
            if self._due.get(first) == first_ms:
                self.next_ms = first_ms
                return
            heappop(self._heap)

    def take(self, now_ms: int) -> list[int]:
        """Removes and returns the objects that are due, earliest first."""
        taken: list[int] = []
        while self.next_ms is not None and self.next_ms <= now_ms:
            _, number = self._heap[0]
            self.set(number, None)
            taken.append(number)
        return taken

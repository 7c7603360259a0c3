# SPDX-License-Identifier: Apache-2.0
"""One lane of a queue. It is an index of the queue's `Labels`, and so is not part of a snapshot."""

from __future__ import annotations

from bisect import bisect_left, insort
from operator import itemgetter
from typing import Final

__all__ = ["Lane"]

PART_SERIALS_MAX: Final = 1024
"""A longer part of a lane's serials is split, so that no change moves more than these."""

_last: Final = itemgetter(-1)


class Lane:
    """The items of a lane start in the order of their serials."""

    __slots__ = ("_held", "busy", "ready")

    def __init__(self) -> None:
        self._held: list[list[int]] = []
        """The sorted serials of its held items, in parts of which none is empty."""
        self.ready = 0
        """The serial of its ready item, or 0."""
        self.busy = 0
        """How many of its items are running or resting."""

    @property
    def first_held(self) -> int:
        """The lowest serial of its held items, or 0."""
        return self._held[0][0] if self._held else 0

    def hold(self, serial: int) -> None:
        """Adds the serial of a held item."""
        if not self._held:
            self._held.append([serial])
            return
        index = min(bisect_left(self._held, serial, key=_last), len(self._held) - 1)
        part = self._held[index]
        insort(part, serial)
        if len(part) > PART_SERIALS_MAX:
            half = len(part) // 2
            self._held[index : index + 1] = part[:half], part[half:]

    def unhold(self, serial: int) -> None:
        """Removes the serial of a held item."""
        index = bisect_left(self._held, serial, key=_last)
        part = self._held[index]
        del part[bisect_left(part, serial)]
        if not part:
            del self._held[index]

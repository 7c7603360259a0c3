# SPDX-License-Identifier: Apache-2.0
"""One lane of a queue. It is an index of the queue's `Labels`, and so is not part of a snapshot."""

from bisect import bisect_left, insort
from operator import itemgetter
from typing import Final

__all__ = ["Lane"]

PART_SERIALS_MAX: Final = 1024
"""A longer part of a lane's serials is split, so that no change moves more than these."""

_PASSED: Final = 1 << 62
"""Added to the serial of an item that the lane passes over, so that it sorts behind all others."""

_last: Final = itemgetter(-1)


class Lane:
    """The items of a lane start in the order of their serials, except those that it *passes over* for now."""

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
        """The lowest serial of the held items that it does not pass over, or 0."""
        return self._held[0][0] if self._held and self._held[0][0] < _PASSED else 0

    @property
    def is_empty(self) -> bool:
        """Whether no item belongs to it."""
        return not (self._held or self.ready or self.busy)

    def pass_over(self, serial: int) -> None:
        """Hides a held item from `first_held`, until `unhold` removes it."""
        self.unhold(serial)
        self.hold(serial + _PASSED)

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
        position = bisect_left(part, serial)
        if part[position] != serial:
            self.unhold(serial + _PASSED)
            return
        del part[position]
        if not part:
            del self._held[index]

# SPDX-License-Identifier: Apache-2.0
"""Decides when the lookups in a mapping read the following entries too, as `for key in d: d[key]` will need them.

After `MISSES` lookups of an unchanged mapping have taken a round trip, as many entries are read ahead. The last of them
is not cached. If the program looks that one up, it is following the mapping's order, and twice as many are read.

This affects only speed: `ReadCache` decides whether an entry may be used. So races between threads are harmless.
"""

from typing import Final

from dthreading.wire.kinds.containers import READ_AHEAD_ENTRIES_MAX

__all__ = ["ReadAhead"]

MISSES: Final = 32
"""Reading this many small entries costs about two round trips, so a program that uses none of them loses little."""


class ReadAhead:
    """The lookups in one mapping, while its count of changes is `count`."""

    __slots__ = ("_entries", "_last_key", "_misses", "count")

    def __init__(self, count: int) -> None:
        self.count = count
        self._misses = 0
        self._entries = 0
        self._last_key: bytes | None = None

    def note_miss(self, key: bytes) -> int:
        """Records a lookup that took a round trip, and returns how many entries to read after it."""
        self._misses += 1
        if key == self._last_key:
            return min(2 * self._entries, READ_AHEAD_ENTRIES_MAX)
        if self._misses == MISSES:  # only an answer resets it, so a replica that refuses is not asked again
            return MISSES
        return 0

    def note_answer(self, keys: list[bytes]) -> None:
        """Records the keys that were read ahead."""
        self._misses = 0
        self._entries = len(keys)
        self._last_key = keys[-1] if len(keys) > 2 else None

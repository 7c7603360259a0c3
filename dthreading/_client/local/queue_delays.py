# SPDX-License-Identifier: Apache-2.0
"""The delayed entries of a private queue, for threads or tasks. Getters wake when one is due, so no thread polls."""

from __future__ import annotations

from heapq import heappop, heappush
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from dthreading._system.os_calls import monotonic
from dthreading.wire.kinds.deliveries import retry_delay_us

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["LocalDelays"]

RELEASE_MAX: Final = 2048
"""The most entries that one call moves into the queue. Other callers wait meanwhile, for some milliseconds."""

WAIT_MAX_S: Final = 24 * 3600.0
"""A longer wait is made in several parts, so that no timer overflows."""

_Row: TypeAlias = tuple[float, int, list[Any], bool]
"""(when it is due, serial, a list of the entry that is empty once that has moved on, whether it is a retry)."""

_serials: Final = count()


class LocalDelays(list[_Row]):
    """A heap. The argument `wake` is called before a row is added that is due before all others."""

    def row(self, entry: Any, delay_us: int, wake: Callable[[], object], *, is_retry: bool = False) -> _Row:
        """The row to push for that entry."""
        due = monotonic() + delay_us / 1e6
        if not self or due < self[0][0]:
            wake()
        return due, next(_serials), [entry], is_retry

    def add_retries(
        self, entries: list[Any], returns_of: Callable[[Any], int], delays: tuple[Any, ...], wake: Callable[[], object]
    ) -> None:
        """Moves the entries here from the list, if `delays`, the result of `as_retry_delays`, ask for that."""
        while entries and any(delays[:1]):
            delay_us = retry_delay_us(next(_serials), returns_of(entries[0]), *delays)
            for _ in map(heappush, [self], [self.row(entries[0], delay_us, wake, is_retry=True)]):
                del entries[0]

    @property
    def is_due(self) -> bool:
        """Whether the first entry is due."""
        return bool(self) and self[0][0] <= monotonic()

    def release(self, place: Callable[[list[Any], bool], None], most: int = RELEASE_MAX) -> None:
        """Calls `place`, which empties the list, with the last two parts of each row that is due."""
        while self.is_due and (most := most - 1) >= 0:
            _, _, entries, is_retry = self[0]
            try:
                place(entries, is_retry)
            finally:
                if not entries:
                    heappop(self)

    def shorten(self, timeout: float | None) -> float | None:
        """The timeout of a wait that also has to end when the first entry is due."""
        return min(self[0][0] - monotonic(), timeout or WAIT_MAX_S) if self else timeout

    def in_order(self) -> list[tuple[float, Any]]:
        """Each entry and when it is due, the earliest first."""
        return [(due, entry) for due, _, entries, _ in sorted(self) for entry in entries]

# SPDX-License-Identifier: Apache-2.0
"""The leader's table of lease deadlines, in memory only.

Expiry itself is a log entry (`log_commands.Expire`); this table only says when to propose one. Deadlines are in *lease
time*: the daemon's clock less the time that this process was paused. A paused leader was not listening, so nobody's
silence during the pause counts against them.
"""

import heapq
from collections.abc import Hashable
from typing import Final

__all__ = ["LATE_MS", "Leases"]

LATE_MS: Final = 200
"""A tick that is later than this counts as a pause of the process, and extends every deadline by its delay."""


class Leases[K: Hashable]:
    """The deadlines of sessions, or of the owners of objects.

    Renewing takes constant time: it leaves the heap alone, which is corrected when the old deadline comes up.
    """

    def __init__(self) -> None:
        # Invariant: each key of _deadlines has one valid entry in _heap, at or before its deadline: the one in _heaped.
        # Other entries of the heap belong to dropped keys, and are skipped.
        self._deadlines: dict[K, int] = {}
        self._heap: list[tuple[int, int, K]] = []  # (deadline, order of pushing, key)
        self._heaped: dict[K, int] = {}  # the deadline in each key's valid entry
        self._order = 0  # breaks ties in the heap, so that keys are never compared
        self._slept_ms = 0  # the sum of all pauses: the daemon's clock less lease time

    def extend_all(self, gap_ms: int) -> None:
        """Moves every deadline by `gap_ms`, a time during which this process did not run."""
        assert gap_ms >= 0
        self._slept_ms += gap_ms

    def renew(self, key: K, heard_ms: int, term_ms: int) -> None:
        """Lets the lease of `key` run until `term_ms` after `heard_ms`. Never shortens a lease."""
        deadline = heard_ms - self._slept_ms + term_ms
        previous = self._deadlines.get(key)
        if previous is not None and previous >= deadline:
            return
        self._deadlines[key] = deadline
        if previous is None:
            self._push(key, deadline)

    def drop(self, key: K) -> None:
        """Removes the lease of `key`, if it has one."""
        self._deadlines.pop(key, None)
        self._heaped.pop(key, None)

    def pop_due(self, now_ms: int, most: int) -> list[K]:
        """Removes and returns up to `most` keys whose deadline has passed. Others come next time, unless renewed."""
        now = now_ms - self._slept_ms
        due: list[K] = []
        while self._heap and len(due) < most:
            entry_deadline, _, key = self._heap[0]
            if entry_deadline > now:
                break
            heapq.heappop(self._heap)
            if self._heaped.get(key) != entry_deadline:
                continue
            deadline = self._deadlines[key]
            if deadline > now:
                self._push(key, deadline)
            else:
                self.drop(key)
                due.append(key)
        return due

    def left_ms(self, key: K, now_ms: int) -> int | None:
        """How long the lease of `key` still goes on; None when it has none."""
        deadline = self._deadlines.get(key)
        if deadline is None:
            return None
        return deadline + self._slept_ms - now_ms

    def _push(self, key: K, deadline: int) -> None:
        self._order += 1
        self._heaped[key] = deadline
        heapq.heappush(self._heap, (deadline, self._order, key))

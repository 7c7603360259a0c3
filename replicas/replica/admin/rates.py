# SPDX-License-Identifier: Apache-2.0
"""Sums each queue's puts, finishes and failures over the last minute, by this replica's own clock.

The log has no times. So the counts of the applied entries are collected once a second, and dated by the collection
before. Those of the log that a replica replays at its start have no such date, and are left out. So are the entries
that it skips by loading a snapshot.
"""

from collections import Counter, deque
from typing import Final

from dthreading.wire.admin.answers import ShownRates
from replicas.objects.queue_counts import Counts, QueueCounts

__all__ = ["WINDOW_MS", "Rates"]

WINDOW_MS: Final = 60_000
"""The time over which counts are summed."""


class Rates:
    """One replica's counts of the last minute, in memory only. Their cost grows with the queues that are active."""

    def __init__(self) -> None:
        self.totals: Counter[str] = Counter()
        """The "puts", "finishes" and "failures" of all queues since this replica has started."""
        self._collected: deque[tuple[int, Counts]] = deque()
        """Each collection with its date, the oldest first."""
        self._sums: Counts = {"puts": {}, "finishes": {}, "failures": {}}
        """The sums of `_collected`, without zeros."""
        self._began_ms = 0
        """Since when there have been collections without a gap of a whole window."""
        self._latest_ms: int | None = None

    def collect(self, counts: QueueCounts, now_ms: int) -> None:
        """Takes the machine's counts. The replica must not be catching up, or old entries would look new."""
        taken = counts.take()
        if not self._is_current(now_ms):
            self._began_ms = now_ms
        if self._latest_ms is not None and any(taken.values()):
            self.totals.update({what: sum(by_queue.values()) for what, by_queue in taken.items()})
            self._collected.append((self._latest_ms, taken))
            self._add(taken, 1)
        self._latest_ms = now_ms
        while self._collected and now_ms - self._collected[0][0] > WINDOW_MS:
            _, expired = self._collected.popleft()
            self._add(expired, -1)

    def _add(self, counts: Counts, sign: int) -> None:
        for what, by_queue in counts.items():
            sums = self._sums[what]
            for number, count in by_queue.items():
                if total := sums.pop(number, 0) + sign * count:
                    sums[number] = total

    def _is_current(self, now_ms: int) -> bool:
        return self._latest_ms is not None and now_ms - self._latest_ms <= WINDOW_MS

    def active(self) -> list[int]:
        """The numbers of the queues that have collected counts."""
        return list(set[int]().union(*self._sums.values()))

    def of_queue(self, number: int, uncollected: QueueCounts, now_ms: int) -> ShownRates | None:
        """The rates of a queue. They are unknown while the replica starts, or after a minute without a leader."""
        if not self._is_current(now_ms):
            return None
        latest = uncollected.peek()
        counts = {what: sums.get(number, 0) + latest[what].get(number, 0) for what, sums in self._sums.items()}
        return ShownRates(
            puts=counts["puts"],
            finishes=counts["finishes"],
            failures=counts["failures"],
            for_s=min(WINDOW_MS, now_ms - self._began_ms) / 1000,
        )

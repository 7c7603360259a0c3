# SPDX-License-Identifier: Apache-2.0
"""Counts what happens in queues, for the rates that operators see. The counts are not part of the replicated state."""

from collections import defaultdict
from typing import Final

__all__ = ["DROPPED", "Counts", "QueueCounts"]

DROPPED: Final = -1
"""The number under which all queues that no longer exist are counted."""

type Counts = dict[str, dict[int, int]]
"""By "puts", "finishes" or "failures", and then by the queue's number."""


class QueueCounts:
    """The counts since the last `take`, by the queue's number. An idle queue has no entry."""

    __slots__ = ("failures", "finishes", "puts")

    def __init__(self) -> None:
        self.puts: defaultdict[int, int] = defaultdict(int)
        self.finishes: defaultdict[int, int] = defaultdict(int)
        """The tasks that were done. A SimpleQueue has none, and counts the items that were taken."""
        self.failures: defaultdict[int, int] = defaultdict(int)
        """The tasks whose block has raised, or whose worker's session has ended, whether they are retried or not."""

    def peek(self) -> Counts:
        return {"puts": self.puts, "finishes": self.finishes, "failures": self.failures}

    def take(self) -> Counts:
        """Returns the counts, and begins again from 0."""
        taken = self.peek()
        self.puts, self.finishes, self.failures = defaultdict(int), defaultdict(int), defaultdict(int)
        return taken

    def forget(self, number: int) -> None:
        """Merges a dropped queue's counts into `DROPPED`, so that they stay bounded if nobody takes them."""
        for counts in (self.puts, self.finishes, self.failures):
            if number in counts:
                counts[DROPPED] += counts.pop(number)

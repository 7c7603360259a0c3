# SPDX-License-Identifier: Apache-2.0
"""What a queue records about single items: how often they have come back, and why they have failed."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from replicas.objects.kinds.queues.entries import Entries, Priority, QueueEntry

__all__ = ["FailureRecord", "ItemHistory"]


class FailureRecord(NamedTuple):
    """The last failure of an item that has used up its deliveries."""

    reason: str
    time_us: int
    """When the item failed, in microseconds since 1970. It is 0 until `date_failures` runs at the next `Time` entry."""
    worker: str
    """The label of the session that had the item."""
    priority: Priority
    """The item's priority in its original queue, which it gets back when it is retried."""


class ItemHistory:
    """The records of one queue, by serial. Most items have none."""

    __slots__ = ("failures", "returns")

    def __init__(self) -> None:
        self.returns: dict[int, int] = {}
        """How often each item has come back from a getter that had received it."""
        self.failures: dict[int, tuple[str, int, str, Priority]] = {}
        """In a queue of failed items, their `FailureRecord`s, oldest first. Snapshots need them as plain tuples."""

    def returns_of(self, entry: QueueEntry) -> int:
        """Returns how often that item has come back."""
        return self.returns.get(entry.serial, 0)

    def count_returns(self, entries: Entries) -> None:
        """Records that these items have come back once more."""
        for entry in entries:
            self.returns[entry.serial] = self.returns_of(entry) + 1

    def record_failure(self, serial: int, failure: FailureRecord) -> None:
        """Adds or replaces the failure of the item with this serial."""
        self.failures[serial] = (*failure,)

    def failure_of(self, entry: QueueEntry) -> FailureRecord | None:
        """Returns the failure of the entry, or None if none is recorded."""
        if entry.serial not in self.failures:
            return None
        return FailureRecord(*self.failures[entry.serial])

    def shown_failure(self, entry: QueueEntry) -> tuple[str, int, str] | None:
        """Returns the entry's failure as clients see it, (reason, time_us, worker), or None."""
        failure = self.failure_of(entry)
        if failure is None:
            return None
        return failure.reason, failure.time_us, failure.worker

    def date_failures(self, wall_us: int) -> None:
        """Sets the time of the failures that have none yet. They are the newest, so the search starts at the end."""
        for serial in reversed(self.failures):
            failure = FailureRecord(*self.failures[serial])
            if failure.time_us:
                break
            self.record_failure(serial, failure._replace(time_us=wall_us))

    def forget(self, entries: Entries) -> None:
        """Drops the records of these items."""
        if self.returns or self.failures:
            for entry in entries:
                self.returns.pop(entry.serial, None)
                self.failures.pop(entry.serial, None)

    def restricted_to(self, entries: Iterable[QueueEntry]) -> ItemHistory:
        """Returns a copy that has only the records of these items. Its failures are in the order of their serials."""
        serials = [entry.serial for entry in entries]
        copy = ItemHistory()
        copy.returns = {serial: self.returns[serial] for serial in serials if serial in self.returns}
        copy.failures = {serial: self.failures[serial] for serial in sorted(serials) if serial in self.failures}
        return copy

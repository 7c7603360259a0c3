# SPDX-License-Identifier: Apache-2.0
"""The items that a getter can have now, in the order of their delivery."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain, islice
from typing import Final

from dthreading.wire.versions import BATCHES_SINCE
from replicas.objects.kinds.queues.entries import UNKNOWN_PRIORITY, Entries, QueueEntry
from replicas.objects.kinds.queues.sorted_store import Sorted
from replicas.objects.kinds.queues.stores import Fifo, Store

__all__ = ["ReadyItems"]

SORTED_WEIGHT: Final = 8
"""How many units of `clock.WORK_AT_ONCE` it costs to add one item with a priority. Other items cost one unit, but a
sorted insertion may have to unpack or split a block of the store.
"""


class ReadyItems:
    """The items of one queue: `store` has them in the queue's own order, and `postponed` is the tail behind it."""

    __slots__ = ("has_priorities", "postponed", "store")

    def __init__(self, store: Store) -> None:
        self.store = store
        self.postponed = Fifo()
        """The tail of a queue that is not FIFO: these items are delivered when the store is empty."""
        self.has_priorities = isinstance(store, Sorted)

    @property
    def next_store(self) -> Store | None:
        """The store that has the next item to deliver, or None if no item is ready."""
        if self.store.size:
            return self.store
        if self.postponed.size:
            return self.postponed
        return None

    def peek(self, most: int) -> list[QueueEntry]:
        """Returns the next entries that getters would get."""
        return list(islice(chain(self.store.peek(most), self.postponed.peek(most)), most))

    def oldest(self) -> int:
        """Returns the serial of the entry that has waited longest. There must be one."""
        return min(store.oldest() for store in (self.store, self.postponed) if store)

    def items_for(self, work: int) -> int:
        """Returns how many items may be added for `work` units of `clock.WORK_AT_ONCE`."""
        if self.has_priorities:
            return work // SORTED_WEIGHT
        return work

    def add_due(self, entries: Entries) -> None:
        """Adds delayed entries as if they were put now. One whose priority cannot be compared goes to the tail."""
        if isinstance(self.store, Sorted):
            rejected = self.store.reinsert(list(entries))
            self.postponed.extend(rejected)
        else:
            self.store.extend(entries)

    def add_to_tail(self, entries: list[QueueEntry]) -> None:
        """Adds entries behind all others."""
        if type(self.store) is Fifo:  # not `isinstance`, since `Lifo` is a subclass
            self.store.extend(entries)
        else:
            self.postponed.extend(entries)

    def put_back(self, entries: list[QueueEntry], machine_version: int) -> None:
        """Returns delivered entries to their former places.

        An entry whose priority is unknown, or cannot be compared with those now in the store, goes to the tail. Before
        machine version `BATCHES_SINCE` it went to the head, and logs of that time must replay alike.
        """
        if not isinstance(self.store, Sorted) or machine_version < BATCHES_SINCE:
            self.store.put_back(entries)
            return
        with_priority = [entry for entry in reversed(entries) if entry.priority != UNKNOWN_PRIORITY]
        rejected = frozenset(entry.serial for entry in self.store.reinsert(with_priority))
        for entry in entries:
            if entry.priority == UNKNOWN_PRIORITY or entry.serial in rejected:
                self.postponed.append(entry)

    def promote(self, most: int, is_eligible: Callable[[QueueEntry], bool]) -> bool:
        """Moves the eligible ones among the first `most` entries of the tail to the store. Returns whether any moved.

        An entry whose priority is unknown, or cannot be compared with those in the store, stays where it is.
        """
        assert isinstance(self.store, Sorted)
        entries = list(self.postponed.peek(most))
        eligible = [entry for entry in entries if is_eligible(entry) and entry.priority != UNKNOWN_PRIORITY]
        rejected = self.store.reinsert(eligible)
        moved = frozenset(entry.serial for entry in eligible).difference(entry.serial for entry in rejected)
        if moved:
            self.postponed.pop_many(len(entries))
            self.postponed.put_back([entry for entry in entries if entry.serial not in moved])
        return bool(moved)

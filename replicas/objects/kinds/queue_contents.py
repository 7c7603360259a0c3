# SPDX-License-Identifier: Apache-2.0
"""What a queue holds, the bytes that this counts against quotas, and its rows in a snapshot."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, islice, repeat
from typing import Any, ClassVar, Final, cast

from replicas.objects.base import Replicated, Services, Waiter, WaitQueue
from replicas.objects.kinds.delayed_items import DelayedItems
from replicas.objects.kinds.deliveries import FORGET, KEEP, Deliveries, Delivery
from replicas.objects.kinds.entries import RUNS_SINCE, Entries, Entry, bytes_by_putter
from replicas.objects.kinds.large_items import LargeItems
from replicas.objects.kinds.stores import Fifo, Store
from replicas.objects.usage import add_count

__all__ = ["QueueContents"]

_STORE: Final = 0
_DELIVERY: Final = 1
_PART: Final = 2
_RUN: Final = 3
_RETURNS: Final = 4
_POSTPONED: Final = 5
_DELAYED: Final = 9


class _Putters(WaitQueue):
    """The callers who wait for room. Their items count as stored bytes meanwhile."""

    __slots__ = ()

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self._add_bytes(waiter, 1)

    def unpark(self) -> Waiter | None:
        waiter = super().unpark()
        if waiter is not None:
            self._add_bytes(waiter, -1)
        return waiter

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        self._add_bytes(waiter, -1)

    def _add_bytes(self, waiter: Waiter, sign: int) -> None:
        cast("QueueContents", self.owner).add_bytes(waiter.session, sign * len(waiter.payload[1]))


class QueueContents(Replicated):
    """The state that every kind of queue has."""

    store_class: ClassVar[type[Store]] = Fifo
    delivery_mode: ClassVar[str] = FORGET

    def __init__(self, machine: Services, *arguments: Any) -> None:
        super().__init__(machine, *arguments)
        maxsize, redelivers = arguments or (0, False)
        self.maxsize: int = maxsize
        self.redelivers: bool = redelivers
        self.stored: dict[int, int] = {}
        # Invariants: bool(getters) implies that the queue is empty. bool(putters) implies that it is full.
        self.store: Store = self.store_class()
        self.postponed = Fifo()
        """The tail of a queue that is not FIFO: these items are delivered when the store is empty."""
        self.delayed = DelayedItems()
        self.returns: dict[int, int] = {}
        """By serial, how often each item has come back from a getter that had received it."""
        self.failures: dict[int, tuple[str, int, str, Any]] = {}
        """By serial, for another queue's failed items: the reason, the time in microseconds since 1970 or 0 until the
        clock is read, the worker's label, and the priority that it had.
        """
        self.deliveries = Deliveries(KEEP if self.redelivers else self.delivery_mode)
        self.large_items = LargeItems(self.add_bytes)
        self.serial = 0
        self.unfinished = 0
        self.is_shutdown = False
        self.discards = False
        """After an immediate shutdown, items that would be requeued are discarded."""
        self.getters = WaitQueue(self)
        self.putters = _Putters(self)

    @property
    def size(self) -> int:
        """How many items wait for a getter."""
        return len(self.store) + len(self.postponed)

    @property
    def occupied(self) -> int:
        """How many items count against `maxsize`: the delayed ones too."""
        return self.size + self.delayed.size

    def _finish_tasks(self, n: int) -> None:
        self.unfinished = max(0, self.unfinished - n)

    def first_entries(self, most: int) -> list[Entry]:
        """The next entries that getters would get."""
        return list(islice(chain(self.store.peek(most), self.postponed.peek(most)), most))

    def parts_of(self, item: bytes) -> list[bytes]:
        """The parts of the large item that it refers to, or else the item itself."""
        return large.parts if (large := self.large_items.find(item)) else [item]

    def _discard_items(self) -> int:
        n, returns, failures = self.occupied, self.returns, self.failures
        self.store, self.postponed, self.delayed = self.store_class(), Fifo(), DelayedItems()
        kept = [serial for entries in self.deliveries.kept() for _, serial, _, _ in entries]
        self.returns = {serial: returns[serial] for serial in kept if serial in returns}
        self.failures = {serial: failures[serial] for serial in sorted(kept) if serial in failures}
        self.machine.discard(returns, failures)
        self.large_items.drop(*self.large_items.held_by(0))
        for putter, size in tuple(self.stored.items()):
            self.add_bytes(putter, -size)
        self._count_kept()
        for large in self.large_items.values():
            self.add_bytes(large.putter, sum(map(len, large.parts)))
        for waiter in self.putters:
            self.add_bytes(waiter.session, len(waiter.payload[1]))
        return n

    # --- stored bytes

    def add_bytes(self, putter: int, n: int) -> None:
        """Counts `n` more bytes stored here for that session."""
        add_count(self.stored, putter, n)
        self.usage.add_bytes(putter, n)

    def _add_entries(self, entries: Entries, sign: int) -> None:
        """Counts the bytes of these entries as stored, or with a `sign` of -1 no longer."""
        for putter, size in bytes_by_putter(entries):
            self.add_bytes(putter, sign * size)

    def _count_kept(self) -> None:
        for entries in self.deliveries.kept():
            self._add_entries(entries, 1)

    def _uncount_kept(self, delivery: Delivery) -> None:
        """Stops counting the entries of a delivery, if they were stored for redelivery."""
        if self.deliveries.keeps(delivery):
            self._add_entries(delivery.entries, -1)

    # --- hooks of `Replicated`

    def holders(self) -> tuple[int, ...]:
        holders = [large.holder for large in self.large_items.values() if large.holder]
        return tuple(dict.fromkeys((*self.deliveries.takers, *holders)))

    def is_initial(self) -> bool:
        return not (self.occupied or self.deliveries.takers or self.large_items or self.unfinished or self.is_shutdown)

    def summary(self) -> dict[str, Any]:
        summary = {"size": self.size, "maxsize": self.maxsize, "unfinished": self.unfinished}
        summary |= {"delayed": self.delayed.size} if self.delayed.size else {}
        return summary | {"shut_down": True} if self.is_shutdown else summary

    def dump(self) -> tuple[Any, ...]:
        return (self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket)

    def load(self, state: tuple[Any, ...]) -> None:
        self.maxsize, self.serial, self.unfinished, self.is_shutdown, self.discards, self.deliveries.ticket = state

    def dump_rows(self) -> Iterable[Any]:
        has_runs = self.machine.limits.machine_version >= RUNS_SINCE
        which, stored = (_RUN, self.store.dump_runs()) if has_runs else (_STORE, self.store.dump_rows())
        handed = self.deliveries.dump_rows()
        parts = [(_PART, row) for row in self.large_items.dump_rows()]
        postponed = zip(repeat(_POSTPONED), self.postponed.dump_rows())
        returns = zip(repeat(_RETURNS), list(self.returns.items()))
        delayed = zip(repeat(_DELAYED), self.delayed.dump_rows())
        return chain(zip(repeat(which), stored), zip(repeat(_DELIVERY), handed), parts, postponed, returns, delayed)

    def load_row(self, row: Any) -> None:
        which, value = row
        if which == _PART:
            self.large_items.load_row(value)
        elif which == _RUN:
            self.add_bytes(0, self.store.load_run(value))
        elif which == _DELAYED:
            self.add_bytes(0, self.delayed.load_row(value))
        elif which == _RETURNS:
            serial, returns = value
            self.returns[serial] = returns
        elif which == _POSTPONED:
            _, _, item, putter = self.postponed.load_row(value)
            self.add_bytes(putter, len(item))
        elif which == _STORE:
            _, _, item, putter = self.store.load_row(value)
            self.add_bytes(putter, len(item))
        else:
            self.deliveries.load_row(value)

    def restored(self) -> None:
        self._count_kept()

# SPDX-License-Identifier: Apache-2.0
"""The items of one queue that are not due yet. Those of one put stay together, without an object for each."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Any

from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.kinds.batches import SIZE_BYTES, cut, sizes_of
from replicas.objects.kinds.entries import Entries, Entry, Run, as_batch
from replicas.objects.kinds.expiry import Expiry

__all__ = ["DelayedItems"]


class DelayedItems:
    """Batches of entries with consecutive serials. The last serial names a batch, since that is the last to leave."""

    __slots__ = ("_batches", "size", "times")

    def __init__(self) -> None:
        self._batches: dict[int, tuple[tuple[Any, ...], bytes, bytes, int]] = {}
        """(priorities if any, sizes, items, putter), as plain tuples, which the garbage collector does not track."""
        self.times = Expiry()
        self.size = 0

    def add(self, entries: Iterable[Entry], delay_us: int) -> None:
        """Holds back the entries of one putter. The delay begins at the next reading of the clock."""
        priorities: tuple[Any, ...] = ()
        if isinstance(entries, Run):
            last, putter = entries.serials[-1], entries.putters[0]
        else:
            entries = list(entries)
            priority, last, _, putter = entries[-1]
            priorities = () if priority is None else tuple([entry[0] for entry in entries])
        self._batches[last] = (priorities, *as_batch(entries), putter)
        self.times.set(last, delay_us)
        self.size += len(entries)

    def pop_due(self, now_us: int, most: int) -> list[Entries]:
        """Removes at most `most` entries that are due, the earliest first."""
        self.times.start(now_us, most)
        due = []
        for last in self.times.expired(now_us, most):
            due.append(self._pop(last, most))
            if not (most := most - len(due[-1])):
                break
        return due

    def peek(self, most: int) -> list[tuple[int, bytes]]:
        """The first `most` items to fall due, each after its time."""
        batches = ((due_us, *self._batches[last][1:3]) for due_us, last in self.times.earliest(most))
        timed = ((due_us, item) for due_us, sizes, items in batches for item in cut(items, sizes_of(sizes)))
        return list(islice(timed, most))

    def take_out(self, serial: int) -> Entry | None:
        """The entry of a single put, if it is there."""
        return next(iter(self._pop(serial, 1))) if serial in self._batches else None

    def _pop(self, last: int, most: int) -> Entries:
        priorities, sizes, items, putter = self._batches[last]
        length = len(sizes) // SIZE_BYTES
        if most < length:
            end, size = most * SIZE_BYTES, sum(sizes_of(sizes, 0, most))
            self._batches[last] = (priorities[most:], sizes[end:], items[size:], putter)
            sizes, items = sizes[:end], items[:size]
        else:
            del self._batches[last]
            self.times.set(last, None)
        run = Run.of_batch(last - length + 1, sizes, items, putter)
        self.size -= len(run)
        return list(run.with_priorities(priorities)) if priorities else run

    def dump_rows(self) -> Iterable[Any]:
        """A row for each batch."""
        batches = self._batches.copy()
        return ((times, pack_state(batches[times[0]][0]), *batches[times[0]][1:3]) for times in self.times.dump_rows())

    def load_row(self, row: Any) -> int:
        """Adds one of `dump_rows`. Returns the size of its items."""
        times, priorities, sizes, items = row
        self._batches[times[0]] = (unpack_state(priorities), sizes, items, 0)
        self.times.load_row(*times)
        self.size += len(sizes) // SIZE_BYTES
        return len(items)

# SPDX-License-Identifier: Apache-2.0
"""The entries of a queue, one by one and in runs.

An entry is (priority, serial, item, putter). The serial grows with every put, so equal priorities are first come, first
served, and a requeued entry gets its old place. The putter is a session, or 0 after loading a snapshot.

A *run* holds consecutive entries by column. A batch passes from `put_many` through a FIFO queue to `get_many` as a run,
without an object for each item. From machine version 4 on, snapshots and audits see runs too.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, groupby, repeat
from operator import itemgetter
from typing import Any, Final, NamedTuple, TypeAlias

from dthreading.wire.kinds.batches import SIZE_BYTES, cut, joined, sizes_of

__all__ = [
    "ROW",
    "RUNS_SINCE",
    "Entries",
    "Entry",
    "Run",
    "RunRow",
    "as_batch",
    "bytes_by_putter",
    "concatenate",
    "item_sizes",
    "split",
]

Entry: TypeAlias = tuple[Any, int, bytes, int]
Entries: TypeAlias = "list[Entry] | Run"

ROW: Final = slice(3)
"""The part of an entry that snapshots and audits see. The putter is left out, so that all versions agree."""

RUNS_SINCE: Final = 4
"""The machine version that added runs to snapshots. Below it each entry is a row, which older releases can load."""

ROW_ENTRIES_MAX: Final = 512
"""The most entries in a `RunRow`. The row itself costs as much as some twenty entries in it."""

ROW_BYTES_MAX: Final = 128 * 1024
"""The most bytes of items, and of priorities, in a `RunRow` of several entries: a row is written within one iteration
of the replica's loop, and must stay within what `unpack_state` accepts.
"""

PACKED_BYTES_MAX: Final = 1024
"""Larger items and priorities stay objects: packing would save little of their memory, and copy much."""

_IS_LITTLE_ENDIAN: Final = array("H", [1]).tobytes() == b"\x01\x00"

_item: Final = itemgetter(2)
_putter: Final = itemgetter(3)


@dataclass(slots=True)
class Run:
    """At least one entry without a priority. It is never changed."""

    serials: range | array[int]
    sizes: bytes
    """As in a batch."""
    items: bytes | memoryview
    putters: tuple[int, ...]

    @classmethod
    def of(cls, entries: Entries) -> Run:
        """The entries as a run, without their priorities."""
        if isinstance(entries, Run):
            return entries
        _, serials, items, putters = zip(*entries, strict=True)
        return cls(array("Q", serials), *joined(items), putters)

    @classmethod
    def of_batch(cls, first_serial: int, sizes: bytes, items: bytes, putter: int) -> Run:
        """The run that one session puts."""
        count = len(sizes) // SIZE_BYTES
        return cls(range(first_serial, first_serial + count), sizes, items, (putter,) * count)

    def __len__(self) -> int:
        return len(self.putters)

    def __iter__(self) -> Iterator[Entry]:
        return self.with_priorities(repeat(None))

    def with_priorities(self, priorities: Iterable[Any]) -> Iterator[Entry]:
        """Its entries, each with the next of these priorities."""
        return zip(priorities, self.serials, cut(self.items, sizes_of(self.sizes)), self.putters, strict=False)


class RunRow(NamedTuple):
    """A run in a snapshot."""

    begins_block: bool
    priorities: bytes
    """Packed; empty if the store has no priorities."""
    serials: bytes
    sizes: bytes
    """Big-endian, unlike those of a batch."""
    items: bytes

    @classmethod
    def of(cls, entries: Entries, priorities: bytes = b"", *, begins_block: bool) -> RunRow:
        run = Run.of(entries)
        serials = _swap_serials(run.serials).tobytes()
        return cls(begins_block, priorities, serials, _swap_bytes(run.sizes), bytes(run.items))

    def run(self) -> Run:
        serials = _swap_serials(self.serials)
        return Run(serials, _swap_bytes(self.sizes), self.items, (0,) * len(serials))


def _swap_serials(serials: range | array[int] | bytes) -> array[int]:
    """Converts between native and big-endian byte order."""
    swapped = array("Q", serials)
    if _IS_LITTLE_ENDIAN:
        swapped.byteswap()
    return swapped


def _swap_bytes(sizes: bytes) -> bytes:
    swapped = array("I", sizes)
    swapped.byteswap()
    return swapped.tobytes()


def split(entries: Entries, n: int) -> tuple[Entries, Entries]:
    """The first `n` entries, and the others. A run shares its items with both parts."""
    if n >= len(entries):
        return entries, []
    if not isinstance(entries, Run):
        return entries[:n], entries[n:]
    serials, sizes, items, putters = entries.serials, entries.sizes, memoryview(entries.items), entries.putters
    size = sum(sizes_of(sizes, 0, n))
    return (
        Run(serials[:n], sizes[: n * SIZE_BYTES], items[:size], putters[:n]),
        Run(serials[n:], sizes[n * SIZE_BYTES :], items[size:], putters[n:]),
    )


def concatenate(parts: list[Entries]) -> Entries:
    """The entries of all parts. If any is a run, the result is a run that has its own items."""
    if len(parts) == 1 and not (isinstance(only := parts[0], Run) and isinstance(only.items, memoryview)):
        return only
    if Run not in map(type, parts):
        return list(chain.from_iterable(parts))
    runs = list(map(Run.of, parts))
    serials = array("Q")
    for run in runs:
        serials.extend(run.serials)
    return Run(
        serials,
        b"".join([run.sizes for run in runs]),
        b"".join([run.items for run in runs]),
        tuple(chain.from_iterable([run.putters for run in runs])),
    )


def as_batch(entries: Entries) -> tuple[bytes, bytes]:
    """The items as (sizes, bodies)."""
    return (entries.sizes, bytes(entries.items)) if isinstance(entries, Run) else joined(list(map(_item, entries)))


def item_sizes(entries: Entries, n: int) -> Sequence[int]:
    """The sizes of the first `n` items, or of all."""
    if isinstance(entries, Run):
        return sizes_of(entries.sizes, 0, min(n, len(entries)))
    return list(map(len, map(_item, entries[:n])))


def bytes_by_putter(entries: Entries) -> Iterable[tuple[int, int]]:
    """(putter, the bytes of its items). A putter may occur several times."""
    if isinstance(entries, Run):
        if entries.putters.count(putter := entries.putters[0]) == len(entries):
            return ((putter, len(entries.items)),)
    elif len(entries) == 1:
        ((_, _, item, putter),) = entries
        return ((putter, len(item)),)
    return [(putter, sum(map(len, map(_item, group)))) for putter, group in groupby(entries, _putter)]

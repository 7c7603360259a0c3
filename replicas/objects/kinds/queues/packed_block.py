# SPDX-License-Identifier: Apache-2.0
"""A block of a PriorityQueue's store that holds its entries as bytes, in the order of their arrival.

Only priorities of one *shape* are packed together, since no comparison between them can fail. So a new entry is simply
appended, and the block is sorted when it is needed. The shape of a priority is its type, with all numbers alike, or for
a tuple the shapes of its elements.

An item such as `(3, "text")` is its own priority, so its bytes end with the packed priority. That *suffix* is not
stored twice: a block keeps only the item's *stem*, the bytes before it. Any other item is its own stem.

Entries are processed by column, with `zip` and `map`, so that no bytecode runs for each.
"""

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from operator import add, itemgetter, mul, sub
from typing import Any, Final, NamedTuple

import msgpack

from dthreading.wire.codec import pack_each, unpack_stream
from replicas.objects.kinds.queues.entries import PACKED_BYTES_MAX, Priority, QueueEntry, make_entry
from replicas.objects.usage import NO_SESSION

__all__ = ["BatchPacker", "PackedBlock", "SortKey", "pack_entry", "sort_key_of"]

type SortKey = tuple[Priority, int]
"""The priority and serial of an entry. It compares with other entries as that entry does."""

type _Shape = type | tuple[object, ...]

type _Record = tuple[Priority, int, bytes, int]
"""What a block packs of an entry: its priority, its serial, the stem of its item, and the size of the item's suffix."""

_SHAPE_OF_TYPE: Final = {bool: float, int: float, float: float, str: str, bytes: bytes, tuple: tuple}
"""Maps the type of a priority to one representative of the types that it can be compared with."""

# Entries, packed records and keys all begin with these two fields.
_priority: Final = itemgetter(0)
_serial: Final = itemgetter(1)
sort_key_of: Final = itemgetter(0, 1)


def _shape_of(priorities: Sequence[Priority]) -> _Shape | None:
    """Returns the shape that all `priorities` have, or None if they differ."""
    kinds = set(map(_SHAPE_OF_TYPE.__getitem__, map(type, priorities)))
    if len(kinds) != 1:
        return None
    if kinds != {tuple}:
        return kinds.pop()
    if len(set(map(len, priorities))) > 1:
        return None
    shape = tuple(map(_shape_of, zip(*priorities, strict=True)))
    if None in shape:
        return None
    return shape


class _PackedEntries(NamedTuple):
    """Some entries in packed form, and the common shape of their priorities."""

    shape: _Shape
    records: Sequence[bytes]


def _pack_records(entries: list[QueueEntry]) -> _PackedEntries | None:
    """Packs the `_Record` of each entry. Returns None if one is too large, or if their priorities differ in shape."""
    priorities, serials, items, _ = zip(*entries, strict=True)
    if max(map(len, items)) > PACKED_BYTES_MAX:
        return None
    shape = _shape_of(priorities)
    if shape is None:
        return None
    suffixes = pack_each(priorities)
    if max(map(len, suffixes)) > PACKED_BYTES_MAX:
        return None
    stems = list(map(bytes.removesuffix, items, suffixes, strict=True))
    suffix_sizes = map(sub, map(len, items), map(len, stems), strict=True)
    return _PackedEntries(shape, pack_each(zip(priorities, serials, stems, suffix_sizes, strict=True)))


def pack_entry(entry: QueueEntry, shape: object) -> bytes | None:
    """Returns the entry's record, or None if the entry does not fit a block of that shape."""
    packed = _pack_records([entry])
    if packed is None or packed.shape != shape:
        return None
    return packed.records[0]


class BatchPacker:
    """A faster `pack_entry` for the entries of one batch: all are packed at once when the first is asked for."""

    def __init__(self, entries: list[QueueEntry]) -> None:
        self._entries = entries
        self._has_tried = False
        self._shape: _Shape | None = None
        """The common shape of the entries, once they have been packed together."""
        self._records: dict[int, bytes] = {}
        """The packed records of that shape, by serial."""

    def pack_entry(self, entry: QueueEntry, shape: object) -> bytes | None:
        """As the function `pack_entry`."""
        if not self._has_tried:
            self._has_tried = True
            if packed := _pack_records(self._entries):
                self._shape = packed.shape
                self._records = dict(zip(map(_serial, self._entries), packed.records, strict=True))
        if self._shape == shape:
            return self._records[entry.serial]
        return pack_entry(entry, shape)


@dataclass(slots=True)
class PackedBlock:
    """A packed block. `data` has the records of its entries back to back, and is only ever appended to."""

    shape: _Shape
    data: bytearray
    putters: array[int]
    """The session that has put each entry, in the order of the records."""
    item_bytes: int
    """The total size of the items before they were packed."""
    is_by_serial: bool = True
    """Whether the records are in the order of their serials, as snapshots need them. A requeued entry ends that."""

    @classmethod
    def of(cls, entries: list[QueueEntry]) -> PackedBlock | None:
        """Packs the entries in the order of their serials. Returns None if they cannot be packed together."""
        entries = sorted(entries, key=_serial)
        packed = _pack_records(entries)
        if packed is None:
            return None
        _, _, items, putters = zip(*entries, strict=True)
        return cls(packed.shape, bytearray().join(packed.records), array("q", putters), sum(map(len, items)))

    @classmethod
    def load(cls, data: bytes, length: int, item_bytes: int, greatest: SortKey) -> PackedBlock:
        """Restores a block from a snapshot, which does not record the putters."""
        shape = _shape_of([_priority(greatest)])
        assert shape is not None, "a single priority has a shape"
        putters = array("q", [NO_SESSION]) * length
        return cls(shape, bytearray(data), putters, item_bytes)

    def __len__(self) -> int:
        return len(self.putters)

    def add(self, entry: QueueEntry, record: bytes, *, is_new: bool) -> None:
        """Appends an entry of its shape. `is_new` says that its serial is the greatest."""
        self.is_by_serial &= is_new
        self.data += record
        self.putters.append(entry.putter)
        self.item_bytes += len(entry.item)

    @property
    def _sort_key(self) -> Callable[[Any], Any]:
        """The key that puts records or entries in order.

        Sorting is stable, so the priority alone is enough while they are ordered by serial, and it is faster.
        """
        return _priority if self.is_by_serial else sort_key_of

    def entries(self) -> list[QueueEntry]:
        """Its entries in order."""
        priorities, serials, stems, suffix_sizes = zip(*unpack_stream(self.data), strict=True)
        items: Iterable[bytes] = stems
        if any(suffix_sizes):
            # Multiplying by a bool keeps a packed priority only where it was cut off, without a loop in Python.
            suffixes = map(mul, pack_each(priorities), map(bool, suffix_sizes), strict=True)
            items = map(add, stems, suffixes, strict=True)
        entries = map(make_entry, zip(priorities, serials, items, self.putters, strict=True))
        return sorted(entries, key=self._sort_key)

    def first_serial(self) -> int:
        """The serial of the entry that was added first. The others stay packed."""
        head_bytes = 2 * PACKED_BYTES_MAX  # ample for the largest priority and a serial
        unpacker = msgpack.Unpacker(max_buffer_size=head_bytes)
        unpacker.feed(self.data[:head_bytes])
        unpacker.read_array_header()
        unpacker.skip()  # the priority
        return int(unpacker.unpack())

    def halves(self) -> tuple[PackedBlock, SortKey, PackedBlock]:
        """The lower half, its greatest key, and the upper half. This takes half as long as by way of `entries`."""
        records = unpack_stream(self.data)
        keys = list(map(self._sort_key, records))
        order = sorted(range(len(records)), key=keys.__getitem__)
        lower = order[: len(order) // 2]
        upper = order[len(order) // 2 :]
        greatest = sort_key_of(records[lower[-1]])
        # Sorting the positions keeps the records of each half in the order of their arrival.
        return self._part(records, sorted(lower)), greatest, self._part(records, sorted(upper))

    def _part(self, records: list[_Record], positions: list[int]) -> PackedBlock:
        """Returns a new block of the unpacked `records` at `positions`."""
        chosen = list(map(records.__getitem__, positions))
        _, _, stems, suffix_sizes = zip(*chosen, strict=True)
        putters = array("q", map(self.putters.__getitem__, positions))
        data = bytearray().join(pack_each(chosen))
        return replace(self, data=data, putters=putters, item_bytes=sum(map(len, stems)) + sum(suffix_sizes))

    def image(self) -> Iterator[PackedBlock]:
        """Yields one block: this block as it is now, even if it has grown by the time that the iterator is read.

        Only the lengths are noted now. `_prefix` is a generator, so a snapshot copies the bytes when it reaches them.
        """
        shallow_copy = replace(self)  # keeps the present `item_bytes` and `is_by_serial`
        return _prefix(shallow_copy, len(self.data), len(self))


def _prefix(block: PackedBlock, size: int, length: int) -> Iterator[PackedBlock]:
    """Yields a copy of the block's first `length` records, which take `size` bytes."""
    yield replace(block, data=block.data[:size], putters=block.putters[:length])

# SPDX-License-Identifier: Apache-2.0
"""Stores the items of a PriorityQueue in sorted blocks, the smallest first, by Python's own `<` on their priorities.

The store is not a heap. A heap may meet two priorities that cannot be compared while it *pops*, and then an innocent
getter gets the error. Here all comparisons that can fail are made on insertion.

A block is a sorted list, or else a `PackedBlock`, which holds its entries as bytes. A long queue then has no object for
each entry, and a snapshot only copies bytes. Which blocks are packed in memory is not part of the replicated state.

Only priorities of one *shape* are packed together, since no comparison between them can fail. So a new entry is simply
appended, and the block is sorted when it is needed. The shape of a priority is its type, with all numbers alike, or for
a tuple the shapes of its elements.

An item such as `(3, "text")` is its own priority, so its bytes end with the packed priority. That *suffix* is not
stored twice: a block keeps only the item's *stem*, the bytes before it. Any other item is its own stem.

Entries are processed by column, with `zip` and `map`, so that no bytecode runs for each.
"""

import math
from array import array
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain, islice
from operator import add, itemgetter, mul, sub
from typing import Any, Final, NamedTuple

import msgpack

from dthreading.wire.codec import pack_each, pack_state, unpack_state, unpack_stream
from dthreading.wire.kinds.queue_items import count_fitting
from replicas.objects.queues.entries import (
    PACKED_BYTES_MAX,
    ROW_BYTES_MAX,
    ROW_ENTRIES_MAX,
    Priority,
    QueueEntry,
    RunRow,
    item_sizes,
    make_entry,
    priority_footprint,
    skip_entries,
)
from replicas.objects.usage import NO_SESSION

# --- Packed blocks

type SortKey = tuple[Priority, int]
"""The priority and serial of an entry. It compares with other entries as that entry does."""

type _Shape = type | tuple[object, ...]

type _Record = tuple[Priority, int, bytes, int]
"""The packed fields of an entry: its priority, its serial, the stem of its item, and the size of the item's suffix."""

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
        """Returns the entry's record, or None if the entry does not fit a block of that shape."""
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
    """A block that holds its entries as bytes, in the order of their arrival. `data` is only ever appended to."""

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
        """Unpacks the entries, and returns them sorted."""
        priorities, serials, stems, suffix_sizes = zip(*unpack_stream(self.data), strict=True)
        items: Iterable[bytes] = stems
        if any(suffix_sizes):
            # Multiplying by a bool keeps a packed priority only where it was cut off, without a loop in Python.
            suffixes = map(mul, pack_each(priorities), map(bool, suffix_sizes), strict=True)
            items = map(add, stems, suffixes, strict=True)
        entries = map(make_entry, zip(priorities, serials, items, self.putters, strict=True))
        return sorted(entries, key=self._sort_key)

    def first_serial(self) -> int:
        """Returns the serial of the entry that was added first, without unpacking the others."""
        head_bytes = 2 * PACKED_BYTES_MAX  # ample for the largest priority and a serial
        unpacker = msgpack.Unpacker(max_buffer_size=head_bytes)
        unpacker.feed(self.data[:head_bytes])
        unpacker.read_array_header()
        unpacker.skip()  # the priority
        return int(unpacker.unpack())

    def halves(self) -> tuple[PackedBlock, SortKey, PackedBlock]:
        """Returns the lower half, its greatest key, and the upper half. This is twice as fast as using `entries`."""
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


# --- The store

BLOCK_MAX: Final = 1024
"""The longest block: inserting moves at most this many pointers, and a million entries are 2000 blocks."""

_UNKNOWN: Final = math.inf
"""The bound of serials that have not been examined. No entry counts as the newest under it."""


class _PackedRow(NamedTuple):
    """A packed block in a snapshot."""

    data: bytes
    length: int
    item_bytes: int
    greatest: SortKey


type _Block = list[QueueEntry] | PackedBlock

type _Packer = Callable[[QueueEntry, object], bytes | None]
"""Returns the record of an entry for a packed block of the given shape, or None if the entry does not fit."""


class Sorted:
    """A `Store` that hands out the smallest entry first. `Fifo` documents the methods that all stores have."""

    def __init__(self) -> None:
        # Invariants: no block is empty, and all entries of a block are smaller than those of the next. The block
        # boundaries decide which comparisons an insertion makes, so they are part of the state.
        self._blocks: list[_Block] = []
        self._greatest: list[SortKey] = []  # of each block
        self._serial_bound: float = 0
        """An upper bound of all serials, or `_UNKNOWN`. It is not part of the replicated state.

        `reinsert` uses it to tell whether an entry is the newest. If so, its packed block stays in the order of the
        serials, and a snapshot need not repack the block. A put makes the bound exact, since serials only grow; entries
        that bypass `_insert` make it unknown.
        """
        self.size = 0
        """The number of entries. Unlike `len()`, reading it costs no Python call."""

    def __len__(self) -> int:
        return self.size

    def append(self, entry: QueueEntry) -> None:
        self._serial_bound = entry.serial
        self._insert(entry, pack_entry, is_new=True)

    def extend(self, entries: Iterable[QueueEntry]) -> None:
        batch = list(entries)
        pack = BatchPacker(batch).pack_entry
        for entry in batch:
            self._serial_bound = entry.serial
            self._insert(entry, pack, is_new=True)

    def reinsert(self, entries: list[QueueEntry]) -> list[QueueEntry]:
        """Inserts entries of any age. Returns those that cannot be compared with the others, and are left out."""
        pack = BatchPacker(entries).pack_entry
        rejected = []
        for entry in entries:
            is_new = entry.serial > self._serial_bound
            if is_new:
                self._serial_bound = entry.serial
            try:
                self._insert(entry, pack, is_new=is_new)
            except TypeError:
                rejected.append(entry)
        return rejected

    def _insert(self, entry: QueueEntry, pack: _Packer, *, is_new: bool) -> None:
        """Inserts an entry, or raises TypeError if it cannot be compared with the others.

        A packed block stays packed if `pack` has a record of its shape. `is_new` says that the serial is the greatest.
        """
        index = self._prepare_block(entry)
        block = self._blocks[index]
        if isinstance(block, list):
            insort(block, entry)
        elif (record := pack(entry, block.shape)) is not None:
            block.add(entry, record, is_new=is_new)
        else:
            block = self._unpack(index)
            insort(block, entry)
        self.size += 1
        if len(block) > BLOCK_MAX:
            self._split(index)

    def _prepare_block(self, entry: QueueEntry) -> int:
        """Returns the index of the block into which the caller must now insert `entry`. An empty store gets a block.

        An entry that is greater than all others is recorded as the last block's greatest at once. Its insertion cannot
        fail any more: it could be compared with the former greatest entry, and so can be with all.
        """
        if not self._blocks:
            self._add_block(0, [], sort_key_of(entry))
            return 0
        index = bisect_left(self._greatest, entry)
        if index == len(self._blocks):
            index -= 1
            self._greatest[index] = sort_key_of(entry)
        return index

    def _split(self, index: int) -> None:
        """Replaces the block at `index` with its halves."""
        block = self._blocks[index]
        lower: _Block
        upper: _Block
        # The ends stay lists: the first block is about to be needed, and ascending priorities all go into the last.
        is_last = index == len(self._blocks) - 1
        if isinstance(block, PackedBlock):
            lower, greatest, upper = block.halves()
            if is_last:
                upper = upper.entries()
        else:
            lower = block[: len(block) // 2]
            upper = block[len(block) // 2 :]
            greatest = sort_key_of(lower[-1])
            if index > 0:
                lower = _try_to_pack(lower)
            if not is_last:
                upper = _try_to_pack(upper)
        self._blocks[index : index + 1] = lower, upper
        self._greatest.insert(index, greatest)

    def pop(self) -> QueueEntry:
        return self._remove(0, 0)

    def pop_many(self, n: int) -> list[QueueEntry]:
        entries: list[QueueEntry] = []
        while (left := n - len(entries)) > 0:
            block = self._unpack(0)
            entries += block[:left]
            del block[:left]
            if not block:
                del self._blocks[0], self._greatest[0]
        self.size -= n
        return entries

    def peek(self, n: int) -> Iterable[QueueEntry]:
        # The blocks that are reached stay unpacked, as `pop_many` needs them. Their entries do not change.
        return islice(chain.from_iterable(map(self._unpack, range(len(self._blocks)))), n)

    def entries_from(self, start: int) -> Iterator[QueueEntry]:
        return skip_entries(
            start, self._blocks, lambda block: block.entries() if isinstance(block, PackedBlock) else block
        )

    def peek_sizes(self, n: int) -> Sequence[int]:
        return item_sizes(list(self.peek(n)), n)

    def priorities_footprint(self) -> int:
        """Returns the sum of `priority_footprint` over its entries. Those of a packed block have the same shape."""
        footprint = 0
        for block, (greatest, _) in zip(self._blocks, self._greatest, strict=True):
            if isinstance(block, PackedBlock):
                footprint += len(block) * priority_footprint(greatest)
            else:
                footprint += sum(priority_footprint(entry.priority) for entry in block)
        return footprint

    def oldest(self) -> int:
        return min(map(_oldest_serial, self._blocks))

    def put_back(self, entries: list[QueueEntry]) -> None:
        """Returns each entry to its old place. One that cannot be compared goes to the head, in a block of its own, as
        machine versions before 4 require.
        """
        for entry in reversed(entries):
            rejected = self.reinsert([entry])
            if rejected:
                self._add_block(0, [entry], sort_key_of(entry))
                self._serial_bound = _UNKNOWN

    def find(self, priority: Priority, serial: int) -> QueueEntry:
        """Returns the entry with this priority and serial, which must be there."""
        block = self._unpack(bisect_left(self._greatest, (priority, serial)))
        return block[bisect_left(block, (priority, serial))]

    def can_compare(self, entry: QueueEntry, leaving: int | None) -> bool:
        """Whether the entry can be compared with all others, except the one with the serial `leaving`.

        The entries with which it cannot be compared are adjacent, and come right after the smaller ones. For example,
        among (1, "a"), (2, "a"), (2, "b") and (3, "a"), they are the second and the third for (2, 0). So it is enough
        to try the entry at that place, or the next one if that is leaving.
        """

        def is_not_smaller(other: QueueEntry | SortKey) -> bool:
            return _is_smaller(other[0], entry.priority) is not True

        index = bisect_left(self._greatest, True, key=is_not_smaller)
        if index == len(self._blocks):
            return True
        block = self._blocks[index]
        if isinstance(block, PackedBlock) and pack_entry(entry, block.shape) is not None:
            return True  # its priority has the same types as those of the block, which can stay packed
        block = self._unpack(index)
        position = bisect_left(block, True, key=is_not_smaller)
        next_blocks = map(self._unpack, range(index + 1, len(self._blocks)))
        following = chain(block[position : position + 2], chain.from_iterable(next_blocks))
        for other in following:
            if _is_smaller(other.priority, entry.priority) is not None:
                break
            if other.serial != leaving:
                return False
        return True

    def take_out(self, priority: Priority, serial: int) -> QueueEntry | None:
        """Removes and returns the entry with this priority and serial, or returns None if it is gone."""
        try:
            index = bisect_left(self._greatest, (priority, serial))
            block = self._unpack(index)
            position = bisect_left(block, (priority, serial))
        except IndexError, TypeError:  # it is gone, and what is left is smaller or of another type
            return None
        if block[position].serial != serial:
            return None
        return self._remove(index, position)

    def _remove(self, index: int, position: int) -> QueueEntry:
        """Removes the entry at that position of that block."""
        block = self._unpack(index)
        entry = block.pop(position)
        self.size -= 1
        if not block:
            del self._blocks[index], self._greatest[index]
        elif position == len(block):
            self._greatest[index] = sort_key_of(block[-1])
        return entry

    def _unpack(self, index: int) -> list[QueueEntry]:
        """Turns the block at `index` into a sorted list, if it is packed, and returns the list."""
        block = self._blocks[index]
        if isinstance(block, PackedBlock):
            block = self._blocks[index] = block.entries()
        return block

    def _add_block(self, index: int, block: _Block, greatest: SortKey) -> None:
        """Inserts a block. If it is empty, the caller must fill it at once."""
        self._blocks.insert(index, block)
        self._greatest.insert(index, greatest)
        self.size += len(block)

    def load_row(self, row: tuple[tuple[Priority, int, bytes], bool]) -> QueueEntry:
        """Loads a row of an old snapshot: an entry, and whether it begins a block."""
        fields, begins_block = row
        entry = QueueEntry(*fields)
        self._load([entry], begins_block=begins_block)
        return entry

    def dump_runs(self) -> Iterable[object]:
        # The rows are made later, while the store changes, so the keys are copied now, like the blocks.
        return chain.from_iterable(map(_rows, self._capture_blocks(), self._greatest[:], strict=True))

    def load_run(self, row: Sequence[Any]) -> int:
        if len(row) == len(_PackedRow._fields):  # the two kinds of rows differ in their number of fields
            packed = _PackedRow(*row)
            self._add_block(len(self._blocks), PackedBlock.load(*packed), packed.greatest)
            self._serial_bound = _UNKNOWN
            return packed.item_bytes
        run = RunRow(*row)
        entries = run.run().with_priorities(unpack_state(run.priorities))
        self._load(list(entries), begins_block=run.begins_block)
        return len(run.items)

    def _capture_blocks(self) -> Iterator[_Block]:
        """Returns the blocks as they are now.

        This must not be a generator: a snapshot reads the result later, while the store changes.
        """
        images: list[Iterable[_Block]] = []
        for block in self._blocks:
            if isinstance(block, PackedBlock):
                images.append(block.image())
            else:
                images.append([block.copy()])
        return chain.from_iterable(images)

    def _load(self, entries: list[QueueEntry], *, begins_block: bool) -> None:
        """Adds entries that are known to come last."""
        if begins_block:
            self._add_block(len(self._blocks), [], sort_key_of(entries[-1]))
        self._unpack(-1).extend(entries)
        self._serial_bound = _UNKNOWN
        self._greatest[-1] = sort_key_of(entries[-1])
        self.size += len(entries)


def _is_smaller(first: Priority, second: Priority) -> bool | None:
    """Returns whether the first priority is smaller, or None if the two cannot be compared."""
    try:
        return bool(first < second)
    except TypeError:
        return None


def _try_to_pack(block: _Block) -> _Block:
    """Returns the block packed in the order of its serials, or unchanged if it cannot be packed."""
    if isinstance(block, PackedBlock) and block.is_by_serial:
        return block
    return PackedBlock.of(_in_order(block)) or block


def _in_order(block: _Block) -> list[QueueEntry]:
    if isinstance(block, PackedBlock):
        return block.entries()
    return block


def _oldest_serial(block: _Block) -> int:
    if isinstance(block, PackedBlock):
        return block.first_serial()
    return min(entry.serial for entry in block)


def _rows(block: _Block, greatest: SortKey) -> Iterator[tuple[object, ...]]:
    """Yields a block's snapshot rows: one `_PackedRow` if it can be packed, or else `RunRow`s of bounded size.

    The rows depend only on the entries, and not on the block's form in memory, so all replicas agree.
    """
    packed = _try_to_pack(block)
    if isinstance(packed, PackedBlock):
        yield tuple(_PackedRow(bytes(packed.data), len(packed), packed.item_bytes, greatest))
        return
    entries = _in_order(block)
    start = 0
    most = ROW_ENTRIES_MAX
    while start < len(entries):
        run, priorities = _fitting_run(entries[start : start + most])
        yield tuple(RunRow.of(run, priorities, begins_block=start == 0))
        start += len(run)
        most = min(2 * len(run), ROW_ENTRIES_MAX)  # after large entries, few are likely to fit


def _fitting_run(entries: list[QueueEntry]) -> tuple[list[QueueEntry], bytes]:
    """Returns the first entries whose items and priorities fit a `RunRow`, and their packed priorities."""
    count = count_fitting(item_sizes(entries, len(entries)), ROW_BYTES_MAX)
    while True:
        priorities = pack_state([entry.priority for entry in entries[:count]])
        if len(priorities) <= ROW_BYTES_MAX or count <= 1:
            return entries[:count], priorities
        count //= 2

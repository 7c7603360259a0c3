# SPDX-License-Identifier: Apache-2.0
"""The store of a PriorityQueue: the smallest first, by Python's own `<` on priorities, in blocks.

It is not a heap: a heap may meet two priorities that cannot be compared while it *pops*, and then an innocent getter
gets the error. Here all comparisons that can fail are made on insertion.

A block is a sorted list, or else a `PackedBlock`. A long queue then has no object for each entry, and a snapshot only
copies bytes. Which blocks are packed in memory is not part of the replicated state.
"""

import math
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, NamedTuple

from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.kinds.batches import count_fitting
from replicas.objects.kinds.queues.entries import (
    ROW_BYTES_MAX,
    ROW_ENTRIES_MAX,
    Priority,
    QueueEntry,
    RunRow,
    item_sizes,
    priority_footprint,
    skipping,
)
from replicas.objects.kinds.queues.packed_block import BatchPacker, PackedBlock, SortKey, pack_entry, sort_key_of

__all__ = ["Sorted"]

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
        return skipping(start, self._blocks, lambda block: block.entries() if isinstance(block, PackedBlock) else block)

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
    """The block packed in the order of its serials; or as it is, if it cannot be packed."""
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

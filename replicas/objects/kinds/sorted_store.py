# SPDX-License-Identifier: Apache-2.0
"""The store of a PriorityQueue: the smallest first, by Python's own `<` on priorities, in blocks.

It is not a heap: a heap may meet two priorities that cannot be compared while it *pops*, and then an innocent getter
gets the error. Here all comparisons that can fail are made on insertion.

A block is a sorted list, or else *packed*: its entries as bytes, in the order of their arrival. Only priorities of one
shape are packed together, since no comparison between them can fail. So a new entry is appended, and the block is
sorted when it is needed. A long queue then has no object for each entry, and a snapshot only copies bytes (the
benchmark `long_queue`). Which blocks are packed in memory is not part of the replicated state.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain, islice
from operator import add, itemgetter, mul, sub
from typing import Any, Final, NamedTuple, TypeAlias

import msgpack

from dthreading.wire.codec import pack_each, pack_state, unpack_state, unpack_stream
from dthreading.wire.kinds.batches import count_fitting
from replicas.objects.kinds.entries import (
    PACKED_BYTES_MAX,
    ROW,
    ROW_BYTES_MAX,
    ROW_ENTRIES_MAX,
    Entry,
    RunRow,
    item_sizes,
)

__all__ = ["Sorted"]

BLOCK_MAX: Final = 1024
"""The longest block: inserting moves at most this many pointers, and a million entries are 2000 blocks."""

_Key: TypeAlias = tuple[Any, int]
"""The priority and serial of an entry. It compares with other entries as that entry does."""

_KINDS: Final = {bool: float, int: float, float: float, str: str, bytes: bytes, tuple: tuple}
"""By the type of a priority, the type that stands for all that it can be compared with."""

_priority: Final = itemgetter(0)
_serial: Final = itemgetter(1)
_key: Final = itemgetter(0, 1)


def _shape_of(priorities: Sequence[Any]) -> object:
    """The shape that they all have, or None. Priorities of one shape can be compared with each other."""
    kinds = set(map(_KINDS.__getitem__, map(type, priorities)))
    if kinds != {tuple}:
        return kinds.pop() if len(kinds) == 1 else None
    if len(set(map(len, priorities))) > 1:
        return None
    shape = tuple(map(_shape_of, zip(*priorities, strict=True)))
    return None if None in shape else shape


class _Records(NamedTuple):
    shape: object = None
    """None if the entries cannot be packed together."""
    records: Sequence[bytes] = ()


def _records_of(entries: list[Entry]) -> _Records:
    """The bytes that each entry has in a packed block.

    A record is (priority, serial, item, bytes cut off). An item such as `(3, "text")` is its own priority, and its
    bytes end with those of the packed priority. Then they are cut off, so that they are stored only once.
    """
    priorities, serials, items, _ = zip(*entries, strict=True)
    if max(map(len, items)) > PACKED_BYTES_MAX or (shape := _shape_of(priorities)) is None:
        return _Records()
    if max(map(len, ends := pack_each(priorities))) > PACKED_BYTES_MAX:
        return _Records()
    rests = list(map(bytes.removesuffix, items, ends))
    cut = map(sub, map(len, items), map(len, rests))
    return _Records(shape, pack_each(zip(priorities, serials, rests, cut, strict=True)))


class _PackedRow(NamedTuple):
    """A packed block in a snapshot."""

    data: bytes
    length: int
    item_bytes: int
    greatest: _Key


@dataclass(slots=True)
class _Packed:
    """A packed block. It only grows."""

    shape: object
    data: bytearray
    putters: array[int]
    item_bytes: int
    is_by_serial: bool = True
    """False once an entry has come back. Snapshots have the order of the serials, which is the same on all replicas."""

    def __len__(self) -> int:
        return len(self.putters)

    def add(self, entry: Entry, record: bytes, *, is_new: bool) -> int:
        """Appends an entry of its shape. `is_new`: whether its serial is the greatest. Returns the new length."""
        self.is_by_serial &= is_new
        _, _, item, putter = entry
        self.data += record
        self.putters.append(putter)
        self.item_bytes += len(item)
        return len(self.putters)

    @property
    def _sort_key(self) -> Callable[[Any], Any]:
        """Sorting is stable, so the priority is enough as a rule, and that is faster."""
        return _priority if self.is_by_serial else _key

    def entries(self) -> list[Entry]:
        """Its entries in order."""
        priorities, serials, rests, cut = zip(*unpack_stream(self.data), strict=True)
        items = map(add, rests, map(mul, pack_each(priorities), map(bool, cut))) if any(cut) else rests
        return sorted(zip(priorities, serials, items, self.putters, strict=True), key=self._sort_key)

    def first_serial(self) -> int:
        """The serial of the entry that was added first. The others stay packed."""
        unpacker = msgpack.Unpacker(max_buffer_size=2 * PACKED_BYTES_MAX)
        unpacker.feed(self.data[: 2 * PACKED_BYTES_MAX])
        unpacker.read_array_header()
        unpacker.skip()
        return int(unpacker.unpack())

    def halves(self) -> tuple[_Packed, _Key, _Packed]:
        """The lower half, its greatest key, and the upper half. This takes half as long as by way of `entries`."""
        records = unpack_stream(self.data)
        order = sorted(range(len(records)), key=list(map(self._sort_key, records)).__getitem__)
        lower, upper = order[: len(order) // 2], order[len(order) // 2 :]
        return self._part(records, sorted(lower)), _key(records[lower[-1]]), self._part(records, sorted(upper))

    def _part(self, records: list[Any], positions: list[int]) -> _Packed:
        chosen = list(map(records.__getitem__, positions))
        _, _, rests, cut = zip(*chosen, strict=True)
        putters = array("q", map(self.putters.__getitem__, positions))
        data = bytearray().join(pack_each(chosen))
        return replace(self, data=data, putters=putters, item_bytes=sum(map(len, rests)) + sum(cut))

    def image(self) -> Iterator[_Packed]:
        """Yields a copy of what it holds now. The bytes are copied when they are asked for."""
        now, size, length = replace(self), len(self.data), len(self)
        return (replace(then, data=then.data[:size], putters=then.putters[:length]) for then in (now,))


_Block: TypeAlias = list[Entry] | _Packed


def _try_to_pack(block: _Block) -> _Block:
    """The block packed in the order of its serials; or as it is, if it cannot be packed."""
    if isinstance(block, _Packed) and block.is_by_serial:
        return block
    entries = sorted(_in_order(block), key=_serial)
    shape, records = _records_of(entries)
    if shape is None:
        return block
    _, _, items, putters = zip(*entries, strict=True)
    return _Packed(shape, bytearray().join(records), array("q", putters), sum(map(len, items)))


def _in_order(block: _Block) -> list[Entry]:
    return block.entries() if isinstance(block, _Packed) else block


def _rows(block: _Block, greatest: _Key) -> Iterator[tuple[Any, ...]]:
    """The block as one packed row, or else as runs. This depends only on its entries, so all replicas agree."""
    if isinstance(packed := _try_to_pack(block), _Packed):
        yield tuple(_PackedRow(bytes(packed.data), len(packed), packed.item_bytes, greatest))
        return
    start, most, entries = 0, ROW_ENTRIES_MAX, _in_order(block)
    while run := entries[start : start + most]:
        count = count_fitting(item_sizes(run, most), ROW_BYTES_MAX)
        while len(priorities := pack_state(list(map(_priority, run[:count])))) > ROW_BYTES_MAX and count > 1:
            count //= 2
        yield tuple(RunRow.of(run[:count], priorities, begins_block=start == 0))
        start, most = start + count, min(2 * count, ROW_ENTRIES_MAX)  # after large entries, few are likely to fit


class Sorted:
    """A `Store` that hands out the smallest entry first."""

    def __init__(self) -> None:
        # Invariants: no block is empty, and their concatenation is ascending once each is in order. The block
        # boundaries decide which comparisons an insertion makes, so they are part of the state.
        self._blocks: list[_Block] = []
        self._greatest: list[_Key] = []  # of each block
        self._newest: float = 0
        """No entry has a greater serial. Not part of the state."""
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def append(self, entry: Entry) -> None:
        self._insert([entry], None)

    def extend(self, entries: Iterable[Entry]) -> None:
        self._insert(list(entries), None)

    def reinsert(self, entries: list[Entry]) -> list[Entry]:
        """Inserts entries of any age. Returns those that cannot be compared with the others, and are left out."""
        rejected: list[Entry] = []
        self._insert(entries, rejected)
        return rejected

    def _insert(self, entries: list[Entry], rejected: list[Entry] | None) -> None:
        """Without a list for the `rejected` ones, the entries are newer than all others, and TypeError is raised."""
        together = None  # their records, once one of them meets a packed block
        for position, entry in enumerate(entries):
            if is_new := rejected is None or entry[1] > self._newest:
                self._newest = entry[1]
            try:
                index = self._find_block(entry)
                if isinstance(block := self._blocks[index], _Packed):
                    together = together or _records_of(entries)
                    is_together = together.shape is not None
                    shape, records = together if is_together else _records_of([entry])
                    if shape == block.shape:
                        self._added(index, block.add(entry, records[position if is_together else 0], is_new=is_new))
                        continue
                insort(block := self._unpack(index), entry)
                self._added(index, len(block))
            except TypeError:
                if rejected is None:
                    raise
                rejected.append(entry)

    def _find_block(self, entry: Entry) -> int:
        """The index of the block into which that entry must now go. One that is the greatest of all becomes the bound
        of the last block: it can be compared with that block's greatest entry, and so with all of them.
        """
        if not self._blocks:
            self._add_block(0, [], _key(entry))
            return 0
        index = bisect_left(self._greatest, entry)
        if index == len(self._blocks):
            index -= 1
            self._greatest[index] = _key(entry)
        return index

    def _added(self, index: int, length: int) -> None:
        """Counts a new entry of that block, and halves the block if its `length` is too great."""
        self._length += 1
        if length <= BLOCK_MAX:
            return
        block = self._blocks[index]
        lower: _Block
        upper: _Block
        # The ends stay lists: the first block is about to be needed, and ascending priorities all go into the last.
        is_last = index == len(self._blocks) - 1
        if isinstance(block, _Packed):
            lower, greatest, upper = block.halves()
        else:
            lower, greatest, upper = block[: length // 2], _key(block[length // 2 - 1]), block[length // 2 :]
            lower, upper = _try_to_pack(lower) if index else lower, upper if is_last else _try_to_pack(upper)
        self._blocks[index : index + 1] = lower, _in_order(upper) if is_last else upper
        self._greatest.insert(index, greatest)

    def pop(self) -> Entry:
        return self._remove(0, 0)

    def pop_many(self, n: int) -> list[Entry]:
        entries: list[Entry] = []
        while (left := n - len(entries)) > 0:
            block = self._unpack(0)
            entries += block[:left]
            del block[:left]
            if not block:
                del self._blocks[0], self._greatest[0]
        self._length -= n
        return entries

    def peek(self, n: int) -> Iterable[Entry]:
        return islice(chain.from_iterable(map(self._unpack, range(len(self._blocks)))), n)

    def peek_sizes(self, n: int) -> Sequence[int]:
        return item_sizes(list(self.peek(n)), n)

    def oldest(self) -> int:
        return min(one.first_serial() if isinstance(one, _Packed) else min(map(_serial, one)) for one in self._blocks)

    def put_back(self, entries: list[Entry]) -> None:
        """Each to its old place, or else to the head, as machine versions before 4 require."""
        for entry in reversed(entries):
            if self.reinsert([entry]):
                self._add_block(0, [entry], _key(entry))

    def take_out(self, priority: Any, serial: int) -> Entry | None:
        """That entry, if it is there."""
        try:
            index = bisect_left(self._greatest, (priority, serial))
            block = self._unpack(index)
            position = bisect_left(block, (priority, serial))
        except (IndexError, TypeError):  # it is gone, and what is left is smaller or of another type
            return None
        return self._remove(index, position) if _serial(block[position]) == serial else None

    def _remove(self, index: int, position: int) -> Entry:
        """Removes the entry at that position of that block."""
        block = self._unpack(index)
        entry = block.pop(position)
        self._length -= 1
        if not block:
            del self._blocks[index], self._greatest[index]
        elif position == len(block):
            self._greatest[index] = _key(block[-1])
        return entry

    def _unpack(self, index: int) -> list[Entry]:
        block = self._blocks[index]
        if isinstance(block, _Packed):
            block = self._blocks[index] = block.entries()
        return block

    def _add_block(self, index: int, block: _Block, greatest: _Key) -> None:
        if block:  # else `_insert` fills it
            self._newest = math.inf
        self._blocks.insert(index, block)
        self._greatest.insert(index, greatest)
        self._length += len(block)

    def dump_rows(self) -> Iterable[Any]:
        """Each entry, and whether it begins a block."""
        blocks = map(_in_order, self._images())
        return ((entry[ROW], position == 0) for block in blocks for position, entry in enumerate(block))

    def load_row(self, row: tuple[tuple[Any, int, bytes], bool]) -> Entry:
        (priority, serial, item), begins_block = row
        entry = (priority, serial, item, 0)
        self._load([entry], begins_block=begins_block)
        return entry

    def dump_runs(self) -> Iterable[Any]:
        return chain.from_iterable(map(_rows, self._images(), self._greatest[:]))

    def load_run(self, row: Any) -> int:
        if len(row) == len(_PackedRow._fields):
            data, length, item_bytes, greatest = _PackedRow(*row)
            block = _Packed(_shape_of([_priority(greatest)]), bytearray(data), array("q", [0]) * length, item_bytes)
            self._add_block(len(self._blocks), block, greatest)
            return item_bytes
        run = RunRow(*row)
        self._load(list(run.run().with_priorities(unpack_state(run.priorities))), begins_block=run.begins_block)
        return len(run.items)

    def _images(self) -> Iterator[_Block]:
        """The blocks as they are now."""
        images = [block.image() if isinstance(block, _Packed) else (block[:],) for block in self._blocks]
        return chain.from_iterable(images)

    def _load(self, entries: list[Entry], *, begins_block: bool) -> None:
        """Adds entries that are known to come last."""
        if begins_block:
            self._add_block(len(self._blocks), [], _key(entries[-1]))
        self._unpack(-1).extend(entries)
        self._newest = math.inf
        self._greatest[-1] = _key(entries[-1])
        self._length += len(entries)

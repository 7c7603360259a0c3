# SPDX-License-Identifier: Apache-2.0
"""The three orders in which a queue stores its entries: FIFO, LIFO and by priority.

An entry is (priority, serial, item, putter). The serial grows with every put, so equal priorities are first come, first
served, and a requeued entry gets its old place. The putter is a session, or 0 after loading a snapshot.

From machine version 4 on, snapshots and audits see a store as *runs*: rows of many entries each, which are packed and
unpacked without a step of Python for each entry.
"""

from __future__ import annotations

import struct
from bisect import bisect, bisect_left, insort
from collections import deque
from collections.abc import Iterable, Iterator
from io import BytesIO
from itertools import accumulate, chain, islice, repeat
from operator import itemgetter
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from dthreading.wire.codec import pack_state, unpack_state

__all__ = ["ROW", "RUNS_SINCE", "Entry", "Fifo", "Lifo", "Sorted", "Store"]

Entry: TypeAlias = tuple[Any, int, bytes, int]

ROW: Final = slice(3)
"""The part of an entry that snapshots and audits see. The putter is left out, so that all versions agree."""

BLOCK_MAX: Final = 1024
"""The longest block of `Sorted`: inserting moves at most this many pointers, and a million entries are 2000 blocks."""

OLDER_MAX: Final = 1024
"""The most older entries that `take_out` passes before it gives up. Only requeued entries can lie after the one it
seeks, and an entry that is gone must not cost a scan of a million.
"""

RUNS_SINCE: Final = 4
"""The machine version that added runs. Below it each entry is a row, which older releases can load and compare."""

RUN_ENTRIES_MAX: Final = 512
"""The most entries in a run. The row itself costs as much as some twenty entries in it."""

RUN_BYTES_MAX: Final = 128 * 1024
"""The most bytes of items, and of priorities, in a run of several entries: a row is written within one iteration of the
replica's loop, and must stay within what `unpack_state` accepts.
"""

_priority: Final = itemgetter(0)
_last: Final = itemgetter(-1)


class _Run(NamedTuple):
    """Consecutive entries, by column."""

    begins_block: bool
    priorities: bytes
    """Packed; empty if the store has no priorities."""
    serials: bytes
    sizes: bytes
    items: bytes

    def entries(self) -> list[Entry]:
        count = len(self.serials) // 8
        priorities = unpack_state(self.priorities) if self.priorities else repeat(None)
        items = map(BytesIO(self.items).read, struct.unpack(f">{count}I", self.sizes))
        return list(zip(priorities, struct.unpack(f">{count}Q", self.serials), items, repeat(0)))


def _runs(block: list[Entry]) -> Iterator[tuple[Any, ...]]:
    """The entries as rows. Their boundaries depend on nothing but the entries, so all replicas have the same."""
    start, most = 0, RUN_ENTRIES_MAX
    while start < len(block):
        priorities, serials, items, _ = zip(*block[start : start + most], strict=True)
        sizes = list(map(len, items))
        count = max(1, bisect(list(accumulate(sizes)), RUN_BYTES_MAX))
        while len(packed := _pack_priorities(priorities[:count])) > RUN_BYTES_MAX and count > 1:
            count //= 2
        columns = struct.pack(f">{count}Q", *serials[:count]), struct.pack(f">{count}I", *sizes[:count])
        yield tuple(_Run(start == 0, packed, *columns, b"".join(items[:count])))
        start, most = start + count, min(2 * count, RUN_ENTRIES_MAX)  # after large items, few are likely to fit


def _pack_priorities(priorities: tuple[Any, ...]) -> bytes:
    return b"" if priorities[0] is None else pack_state(priorities)


class Store(Protocol):
    """What a queue needs of its storage. `append` may raise TypeError, and then has changed nothing; `extend` keeps
    the entries before the one that raised.
    """

    def __len__(self) -> int: ...
    def append(self, entry: Entry) -> None: ...
    def extend(self, entries: Iterable[Entry]) -> None: ...
    def pop(self) -> Entry: ...
    def pop_many(self, n: int) -> list[Entry]: ...
    def peek(self, n: int) -> Iterable[Entry]: ...
    def put_back(self, entries: list[Entry]) -> None: ...
    def take_out(self, priority: Any, serial: int) -> Entry | None: ...
    def dump_rows(self) -> Iterable[Any]: ...
    def load_row(self, row: Any) -> Entry: ...
    def dump_runs(self) -> Iterable[Any]: ...
    def load_run(self, row: Any) -> int: ...


class Fifo:
    """First in, first out."""

    def __init__(self) -> None:
        self._entries: deque[Entry] = deque()

    def __len__(self) -> int:
        return len(self._entries)

    def append(self, entry: Entry) -> None:
        self._entries.append(entry)

    def extend(self, entries: Iterable[Entry]) -> None:
        self._entries.extend(entries)

    def pop(self) -> Entry:
        return self._entries.popleft()

    def pop_many(self, n: int) -> list[Entry]:
        """The next `n` entries, which it must have."""
        return list(map(deque.popleft, repeat(self._entries, n)))

    def peek(self, n: int) -> Iterable[Entry]:
        """The next `n` entries that `pop` would return, or all."""
        return islice(self._entries, n)

    def put_back(self, entries: list[Entry]) -> None:
        """To the head, the first of them first."""
        self._entries.extendleft(reversed(entries))

    def take_out(self, priority: Any, serial: int) -> Entry | None:  # noqa: ARG002 - of `Sorted`
        older = 0
        for back, entry in enumerate(reversed(self._entries), 1):
            _, found, _, _ = entry
            if found == serial:
                del self._entries[-back]
                return entry
            older += found < serial
            if older > OLDER_MAX:
                break
        return None

    def dump_rows(self) -> Iterable[Any]:
        return (entry[ROW] for entry in list(self._entries))

    def load_row(self, row: tuple[Any, int, bytes]) -> Entry:
        self._entries.append((*row, 0))
        return self._entries[-1]

    def dump_runs(self) -> Iterable[Any]:
        return _runs(list(self._entries))

    def load_run(self, row: Any) -> int:
        """Appends one of `dump_runs`. Returns the size of its items."""
        run = _Run(*row)
        self._entries.extend(run.entries())
        return len(run.items)


class Lifo(Fifo):
    """Last in, first out."""

    def pop(self) -> Entry:
        return self._entries.pop()

    def pop_many(self, n: int) -> list[Entry]:
        return list(map(deque.pop, repeat(self._entries, n)))

    def peek(self, n: int) -> Iterable[Entry]:
        return islice(reversed(self._entries), n)

    def put_back(self, entries: list[Entry]) -> None:
        """To the top, the first of them topmost."""
        self._entries.extend(reversed(entries))


class _Block(list[Entry]):
    """Consecutive entries of `Sorted`. The greatest is always the last; the others may wait to be sorted."""

    is_sorted = True

    def in_order(self) -> _Block:
        if not self.is_sorted:
            self.sort()
            self.is_sorted = True
        return self

    def image(self) -> Iterator[list[Entry]]:
        """Yields the entries that it has now, in order. They are sorted when they are asked for, not all at once."""
        entries = self[:]
        if self.is_sorted:
            return iter((entries,))
        return (self.in_order()[:] if self == then else sorted(then) for then in (entries,))


def _shape_of(priority: Any) -> object:
    """Priorities of one shape can all be compared with each other. None if that is not known."""
    if type(priority) is not tuple:
        return type(priority)
    shape = tuple(map(type, priority))
    return None if tuple in shape else shape


class Sorted:
    """The smallest first, by Python's own `<` on priorities, in sorted blocks.

    Not a heap: a heap may meet two priorities that cannot be compared while it *pops*, and then an innocent getter gets
    the error. Here all comparisons that can fail are made on insertion. While all priorities have one shape none can,
    so a block is sorted only when it is needed: searching it for each new entry would take ten times as long in a long
    queue, whose blocks are not in the processor's cache (the benchmark `long_queue`). The state is the same either way.
    """

    def __init__(self) -> None:
        # Invariants: no block is empty, and their concatenation is ascending once each is in order. The block
        # boundaries decide which comparisons an insertion makes, so they are part of the state.
        self._blocks: deque[_Block] = deque()
        self._length = 0
        self._shape: object = None  # of all priorities since it was last empty; None if they differ

    def __len__(self) -> int:
        return self._length

    def append(self, entry: Entry) -> None:
        if not self._blocks:
            self._load([entry], begins_block=True)
            return
        if self._shape is not None and _shape_of(_priority(entry)) != self._shape:
            self._shape = None
        found = bisect_left(self._blocks, entry, key=_last)
        index = min(found, len(self._blocks) - 1)
        block = self._blocks[index]
        if self._shape is None or found == 0:  # the first block is about to be needed
            insort(block.in_order(), entry)
        elif found > index:
            block.append(entry)
        else:
            block.insert(-1, entry)
            block.is_sorted = False
        self._length += 1
        if len(block) > BLOCK_MAX:
            half = len(block) // 2
            self._blocks.insert(index + 1, _Block(block.in_order()[half:]))
            del block[half:]

    def extend(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            self.append(entry)

    def pop(self) -> Entry:
        block = self._blocks[0].in_order()
        entry = block.pop(0)
        self._length -= 1
        if not block:
            self._blocks.popleft()
        return entry

    def pop_many(self, n: int) -> list[Entry]:
        entries: list[Entry] = []
        while (left := n - len(entries)) > 0:
            block = self._blocks[0].in_order()
            entries += block[:left]
            del block[:left]
            if not block:
                self._blocks.popleft()
        self._length -= n
        return entries

    def peek(self, n: int) -> Iterable[Entry]:
        return islice(chain.from_iterable(map(_Block.in_order, self._blocks)), n)

    def put_back(self, entries: list[Entry]) -> None:
        """Each to its old place. One that cannot be compared with the entries put meanwhile goes to the head."""
        for entry in reversed(entries):
            try:
                self.append(entry)
            except TypeError:
                self._blocks.appendleft(_Block([entry]))
                self._length += 1

    def take_out(self, priority: Any, serial: int) -> Entry | None:
        """That entry, if it is there."""
        before = (priority, serial, b"", -1)
        try:
            index = bisect_left(self._blocks, before, key=_last)
            block = self._blocks[index].in_order()
            position = bisect_left(block, before)
        except (IndexError, TypeError):  # it is gone, and what is left is smaller or of another type
            return None
        _, found, _, _ = block[position]
        if found != serial:
            return None
        if len(block) == 1:
            del self._blocks[index]
        self._length -= 1
        return block.pop(position)

    def dump_rows(self) -> Iterable[Any]:
        """Each entry, and whether it begins a block."""
        return ((entry[ROW], position == 0) for block in self._images() for position, entry in enumerate(block))

    def load_row(self, row: tuple[tuple[Any, int, bytes], bool]) -> Entry:
        (priority, serial, item), begins_block = row
        entry = (priority, serial, item, 0)
        self._load([entry], begins_block=begins_block)
        return entry

    def dump_runs(self) -> Iterable[Any]:
        return chain.from_iterable(map(_runs, self._images()))

    def load_run(self, row: Any) -> int:
        run = _Run(*row)
        self._load(run.entries(), begins_block=run.begins_block)
        return len(run.items)

    def _images(self) -> Iterator[list[Entry]]:
        return chain.from_iterable([block.image() for block in self._blocks])

    def _load(self, entries: list[Entry], *, begins_block: bool) -> None:
        """Adds entries that are known to come last."""
        shapes = set(map(_shape_of, map(_priority, entries)))
        if self._blocks:
            shapes.add(self._shape)
        self._shape = shapes.pop() if len(shapes) == 1 else None
        if begins_block:
            self._blocks.append(_Block())
        self._blocks[-1].extend(entries)
        self._length += len(entries)

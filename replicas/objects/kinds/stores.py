# SPDX-License-Identifier: Apache-2.0
"""The three orders in which a queue stores its entries: FIFO, LIFO and by priority.

An entry is (priority, serial, item, putter). The serial grows with every put, so equal priorities are first come, first
served, and a requeued entry gets its old place. The putter is a session, or 0 after loading a snapshot.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque
from collections.abc import Iterable
from operator import itemgetter
from typing import Any, Final, Protocol, TypeAlias

__all__ = ["ROW", "Entry", "Fifo", "Lifo", "Sorted", "Store"]

Entry: TypeAlias = tuple[Any, int, bytes, int]

ROW: Final = slice(3)
"""The part of an entry that snapshots and audits see. The putter is left out, so that all versions agree."""

BLOCK_MAX: Final = 1024
"""The longest block of `Sorted`: inserting moves at most this many pointers, and a million entries are 2000 blocks."""

OLDER_MAX: Final = 1024
"""The most older entries that `take_out` passes before it gives up. Only requeued entries can lie after the one it
seeks, and an entry that is gone must not cost a scan of a million.
"""

_last: Final = itemgetter(-1)


class Store(Protocol):
    """What a queue needs of its storage. `append` may raise TypeError, and then has changed nothing."""

    def __len__(self) -> int: ...
    def append(self, entry: Entry) -> None: ...
    def pop(self) -> Entry: ...
    def put_back(self, entries: list[Entry]) -> None: ...
    def take_out(self, priority: Any, serial: int) -> Entry | None: ...
    def dump_rows(self) -> Iterable[Any]: ...
    def load_row(self, row: Any) -> Entry: ...


class Fifo:
    """First in, first out."""

    def __init__(self) -> None:
        self._entries: deque[Entry] = deque()

    def __len__(self) -> int:
        return len(self._entries)

    def append(self, entry: Entry) -> None:
        self._entries.append(entry)

    def pop(self) -> Entry:
        return self._entries.popleft()

    def put_back(self, entries: list[Entry]) -> None:
        """To the head, the first of them first."""
        self._entries.extendleft(reversed(entries))

    def take_out(self, priority: Any, serial: int) -> Entry | None:  # noqa: ARG002 - of `Sorted`
        older = 0
        for back, entry in enumerate(reversed(self._entries), 1):
            if entry[1] == serial:
                del self._entries[-back]
                return entry
            older += entry[1] < serial
            if older > OLDER_MAX:
                break
        return None

    def dump_rows(self) -> Iterable[Any]:
        return (entry[ROW] for entry in list(self._entries))

    def load_row(self, row: tuple[Any, int, bytes]) -> Entry:
        self._entries.append((*row, 0))
        return self._entries[-1]


class Lifo(Fifo):
    """Last in, first out."""

    def pop(self) -> Entry:
        return self._entries.pop()

    def put_back(self, entries: list[Entry]) -> None:
        """To the top, the first of them topmost."""
        self._entries.extend(reversed(entries))


class Sorted:
    """The smallest first, by Python's own `<` on priorities, in sorted blocks.

    Not a heap: a heap may meet two priorities that cannot be compared while it *pops*, and then an innocent getter gets
    the error. Here all comparisons are made on insertion.
    """

    def __init__(self) -> None:
        # Invariants: no block is empty, each is ascending, and so is their concatenation. The block boundaries decide
        # which comparisons an insertion makes, so they are part of the state.
        self._blocks: deque[list[Entry]] = deque()
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def append(self, entry: Entry) -> None:
        if not self._blocks:
            self._blocks.append([entry])
            self._length += 1
            return
        index = min(bisect_left(self._blocks, entry, key=_last), len(self._blocks) - 1)
        block = self._blocks[index]
        insort(block, entry)
        self._length += 1
        if len(block) > BLOCK_MAX:
            half = len(block) // 2
            self._blocks.insert(index + 1, block[half:])
            del block[half:]

    def pop(self) -> Entry:
        block = self._blocks[0]
        entry = block.pop(0)
        self._length -= 1
        if not block:
            self._blocks.popleft()
        return entry

    def put_back(self, entries: list[Entry]) -> None:
        """Each to its old place. One that cannot be compared with the entries put meanwhile goes to the head."""
        for entry in reversed(entries):
            try:
                self.append(entry)
            except TypeError:
                self._blocks.appendleft([entry])
                self._length += 1

    def take_out(self, priority: Any, serial: int) -> Entry | None:
        """That entry, if it is there."""
        before = (priority, serial, b"", -1)
        try:
            index = bisect_left(self._blocks, before, key=_last)
            block = self._blocks[index]
            position = bisect_left(block, before)
        except (IndexError, TypeError):  # it is gone, and what is left is smaller or of another type
            return None
        if block[position][1] != serial:
            return None
        if len(block) == 1:
            del self._blocks[index]
        self._length -= 1
        return block.pop(position)

    def dump_rows(self) -> Iterable[Any]:
        """Each entry, and whether it begins a block."""
        blocks = [block[:] for block in self._blocks]
        return ((entry[ROW], position == 0) for block in blocks for position, entry in enumerate(block))

    def load_row(self, row: tuple[tuple[Any, int, bytes], bool]) -> Entry:
        entry, begins = row
        if begins:
            self._blocks.append([])
        self._blocks[-1].append((*entry, 0))
        self._length += 1
        return self._blocks[-1][-1]

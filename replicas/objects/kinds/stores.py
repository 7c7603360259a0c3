# SPDX-License-Identifier: Apache-2.0
"""The stores for FIFO and LIFO order.

Whether a store holds entries as objects or packed is not part of the replicated state: its rows depend only on them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, TypeAlias

from dthreading.wire.kinds.batches import count_fitting
from replicas.objects.kinds.entries import (
    PACKED_BYTES_MAX,
    ROW,
    ROW_BYTES_MAX,
    ROW_ENTRIES_MAX,
    Entries,
    Entry,
    Run,
    RunRow,
    concatenate,
    item_sizes,
    split,
)
from replicas.objects.kinds.sorted_store import Sorted

__all__ = ["Fifo", "Lifo", "Store"]

OLDER_MAX: Final = 1024
"""The most older entries that `take_out` passes before it gives up. Only requeued entries can lie after the one it
seeks, and an entry that is gone must not cost a scan of a million.
"""

RUN_ENTRIES_MIN: Final = 16
"""A shorter batch is stored like single items, which are packed later: a run costs as much memory as three entries."""

RUN_ENTRIES: Final = 512
"""So many single items are packed into a run, once as many again follow. So the top of a stack is not packed and
unpacked in turn.
"""


class Fifo:
    """First in, first out."""

    def __init__(self) -> None:
        # Invariant: no block is empty.
        self._blocks: deque[Entries] = deque()
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def append(self, entry: Entry) -> None:
        self._length += 1
        if not self._blocks or isinstance(block := self._blocks[-1], Run):
            self._blocks.append([entry])
            return
        block.append(entry)
        if len(block) >= 2 * RUN_ENTRIES:
            older, self._blocks[-1] = split(block, RUN_ENTRIES)
            priority, _, _, _ = entry  # the postponed entries of a PriorityQueue have one, which a run would lose
            can_pack = priority is None and sum(item_sizes(older, RUN_ENTRIES)) <= RUN_ENTRIES * PACKED_BYTES_MAX
            self._blocks.insert(-1, Run.of(older) if can_pack else older)

    def extend(self, entries: Iterable[Entry]) -> None:
        if isinstance(entries, Run) and len(entries) >= RUN_ENTRIES_MIN:
            self._blocks.append(entries)
            self._length += len(entries)
        else:
            for entry in entries:
                self.append(entry)

    def pop(self) -> Entry:
        return self._remove(0, 0)

    def pop_many(self, n: int) -> Entries:
        """The next `n` entries, which it must have."""
        self._length -= n
        parts: list[Entries] = []
        while n:
            part, rest = split(self._blocks.popleft(), n)
            if rest:
                self._blocks.appendleft(rest)
            parts.append(part)
            n -= len(part)
        return concatenate(parts)

    def peek(self, n: int) -> Iterable[Entry]:
        """The next `n` entries that `pop` would return, or all."""
        return islice(chain.from_iterable(self._blocks), n)

    def peek_sizes(self, n: int) -> Sequence[int]:
        """The sizes of the items of `peek(n)`."""
        sizes: list[int] = []
        for block in self._blocks:
            sizes += item_sizes(block, n - len(sizes))
            if len(sizes) == n:
                break
        return sizes

    def oldest(self) -> int:
        """The serial of the entry that has waited longest, for display. It must have one."""
        block = self._blocks[0]
        return block.serials[0] if isinstance(block, Run) else block[0][1]

    def put_back(self, entries: list[Entry]) -> None:
        """To the head, the first of them first."""
        if entries:
            self._blocks.appendleft(entries[:])
            self._length += len(entries)

    def take_out(self, priority: Any, serial: int) -> Entry | None:  # noqa: ARG002 - of `Sorted`
        """That entry, if it is there."""
        older = 0
        for blocks_back, block in enumerate(reversed(self._blocks), 1):
            for back, (_, found, _, _) in enumerate(reversed(list(block)), 1):
                if found == serial:
                    return self._remove(-blocks_back, -back)
                older += found < serial
                if older > OLDER_MAX:
                    return None
        return None

    def _remove(self, index: int, position: int) -> Entry:
        """Removes the entry at that position of that block."""
        block = self._unpack(index)
        if len(block) == 1:
            del self._blocks[index]
        self._length -= 1
        return block.pop(position)

    def _unpack(self, index: int) -> list[Entry]:
        block = self._blocks[index]
        if isinstance(block, Run):
            block = self._blocks[index] = list(block)
        return block

    def dump_rows(self) -> Iterable[Any]:
        return (entry[ROW] for entry in self._copy().peek(len(self)))

    def load_row(self, row: tuple[Any, int, bytes]) -> Entry:
        entry = (*row, 0)
        self.append(entry)
        return entry

    def dump_runs(self) -> Iterable[Any]:
        return self._copy()._pop_rows()  # noqa: SLF001 - of this class

    def load_run(self, row: Any) -> int:
        """Appends one of `dump_runs`. Returns the size of its items."""
        run = RunRow(*row).run()
        self.extend(run)
        return len(run.items)

    def _copy(self) -> Fifo:
        copy = Fifo()
        copy._blocks.extend(block if isinstance(block, Run) else block[:] for block in self._blocks)
        copy._length = self._length
        return copy

    def _pop_rows(self) -> Iterator[tuple[Any, ...]]:
        is_first = True
        while self._length:
            entries = self.pop_many(count_fitting(self.peek_sizes(ROW_ENTRIES_MAX), ROW_BYTES_MAX))
            yield tuple(RunRow.of(entries, begins_block=is_first))
            is_first = False


class Lifo(Fifo):
    """Last in, first out."""

    def pop(self) -> Entry:
        return self._remove(-1, -1)

    def pop_many(self, n: int) -> Entries:
        entries: list[Entry] = []
        while (left := n - len(entries)) > 0:
            block = self._unpack(-1)
            entries += reversed(block[-left:])
            del block[-left:]
            if not block:
                self._blocks.pop()
        self._length -= n
        return entries

    def peek(self, n: int) -> Iterable[Entry]:
        blocks = (reversed(self._unpack(-back)) for back in range(1, len(self._blocks) + 1))
        return islice(chain.from_iterable(blocks), n)

    def peek_sizes(self, n: int) -> Sequence[int]:
        return item_sizes(list(self.peek(n)), n)

    def put_back(self, entries: list[Entry]) -> None:
        """To the top, the first of them topmost."""
        self.extend(reversed(entries))


Store: TypeAlias = Fifo | Sorted
"""`append` may raise TypeError, and then has changed nothing; `extend` keeps the entries before the one that raised."""

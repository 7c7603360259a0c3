# SPDX-License-Identifier: Apache-2.0
"""Stores that find any labelled entry in constant time. A queue changes to one at its first labelled item.

Labelled entries are kept in short blocks that are never packed. The others are stored as in any `Fifo`.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from replicas.objects.kinds.queues.entries import Entries, Priority, QueueEntry, Run, RunRow, concatenate
from replicas.objects.kinds.queues.stores import Fifo, Lifo
from replicas.objects.kinds.shards import BY_SERIAL, Shards

__all__ = ["IndexedFifo", "IndexedLifo"]

BLOCK_ENTRIES_MAX: Final = 128
"""The longest block with labelled entries, and so the longest search for one."""


class _IndexedBlock(list[QueueEntry]):
    """A block to which the index may refer, so it must be changed in place."""

    __slots__ = ("saved",)

    def __init__(self, entries: Iterable[QueueEntry] = ()) -> None:
        super().__init__(entries)
        self.saved: list[QueueEntry] | None = None
        """An empty list that snapshots share, which gets the entries before the next change. So a snapshot does not
        have to copy all blocks at its start.
        """

    def prepare_change(self) -> None:
        if self.saved is not None:
            self.saved += self
            self.saved = None


class IndexedFifo(Fifo):
    """Takes over the entries of `store`, none of which is labelled. `is_labelled` is given a serial."""

    def __init__(self, store: Fifo, is_labelled: Callable[[int], object]) -> None:
        self._blocks = store._blocks  # noqa: SLF001 - the same class
        self.size = store.size
        self._is_labelled = is_labelled
        self._block_of: Shards[int, _IndexedBlock] = Shards(BY_SERIAL)

    def has(self, serial: int) -> bool:
        """Whether it has the labelled entry with this serial."""
        return self._block_of.get(serial) is not None

    def append(self, entry: QueueEntry) -> None:
        is_labelled = self._is_labelled(entry.serial)
        block = self._blocks[-1] if self._blocks else None
        if not isinstance(block, _IndexedBlock) or len(block) >= BLOCK_ENTRIES_MAX:
            if is_labelled:
                self._blocks.append(_IndexedBlock())
            elif isinstance(block, _IndexedBlock):
                self._blocks.append([])
        else:
            block.prepare_change()
        super().append(entry)
        if is_labelled:
            block = self._blocks[-1]
            assert isinstance(block, _IndexedBlock)
            self._block_of.set(entry.serial, block)

    def load_run(self, row: Sequence[Any]) -> int:
        """Only a snapshot has long runs with labelled entries, which have to be unpacked for the index."""
        run = RunRow(*row).run()
        self.extend(list(run) if any(map(self._is_labelled, run.serials)) else run)
        return len(run.items)

    def pop(self) -> QueueEntry:
        self._unpack(-1 if isinstance(self, Lifo) else 0)
        entry = super().pop()
        self._block_of.pop(entry.serial)
        return entry

    def pop_many(self, n: int) -> Entries:
        parts: list[Entries] = []
        while n:
            block = self._blocks[-1 if isinstance(self, Lifo) else 0]
            count = min(n, len(block))
            if isinstance(block, _IndexedBlock):
                parts.append([self.pop() for _ in range(count)])
            else:  # it has only plain entries, which can leave together
                parts.append(super().pop_many(count))
            n -= count
        return concatenate(parts)

    def put_back(self, entries: list[QueueEntry]) -> None:
        for start in reversed(range(0, len(entries), BLOCK_ENTRIES_MAX)):
            block = _IndexedBlock(entries[start : start + BLOCK_ENTRIES_MAX])
            self._blocks.appendleft(block)
            for entry in block:
                if self._is_labelled(entry.serial):
                    self._block_of.set(entry.serial, block)
        self.size += len(entries)

    def take_out(self, priority: Priority, serial: int) -> QueueEntry | None:
        block = self._block_of.pop(serial)
        if block is None:
            return super().take_out(priority, serial)
        block.prepare_change()
        entry = block.pop(_position_in(block, serial))
        if not block:
            self._blocks.remove(block)  # no other block is empty, and so none is equal
        self.size -= 1
        return entry

    def find(self, priority: Priority, serial: int) -> QueueEntry:  # noqa: ARG002 - `Sorted` needs it
        """Returns the labelled entry with this serial."""
        block = self._block_of[serial]
        return block[_position_in(block, serial)]

    def swap(self, entry: QueueEntry) -> QueueEntry:
        """Puts the entry in the place of the labelled one with its serial, and returns that."""
        block = self._block_of[entry.serial]
        block.prepare_change()
        position = _position_in(block, entry.serial)
        former, block[position] = block[position], entry
        return former

    def _unpack(self, index: int) -> list[QueueEntry]:
        """Also lets the caller change the block."""
        block = super()._unpack(index)
        if isinstance(block, _IndexedBlock):
            block.prepare_change()
        return block

    def _copy_blocks(self) -> Iterable[Entries]:
        blocks: list[tuple[Entries, Entries]] = []
        for block in self._blocks:
            if isinstance(block, _IndexedBlock):
                if block.saved is None:
                    block.saved = []
                blocks.append((block.saved, block))
            else:
                blocks.append((block if isinstance(block, Run) else block.copy(), []))
        return (saved or list(unchanged) for saved, unchanged in blocks)

    def garbage(self) -> Iterable[dict[int, _IndexedBlock]]:
        """The dicts that keep its labelled entries alive, for `Services.discard`."""
        return self._block_of.dicts.values()


class IndexedLifo(IndexedFifo, Lifo):
    """The same for a stack."""

    def put_back(self, entries: list[QueueEntry]) -> None:
        Lifo.put_back(self, entries)


def _position_in(block: _IndexedBlock, serial: int) -> int:
    return [entry.serial for entry in block].index(serial)

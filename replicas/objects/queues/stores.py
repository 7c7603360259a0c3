# SPDX-License-Identifier: Apache-2.0
"""Stores the items of FIFO and LIFO queues.

A store is a sequence of *blocks*. A block is a list of entries, or a `Run`, which packs them by column to save memory.
The blocks are not part of the replicated state: a store's snapshot rows depend only on its entries.

A queue that gets an item with an id or a lane changes to an `IndexedFifo` or an `IndexedLifo`. These find such a
*labelled* entry in constant time, so that it can be replaced or cancelled. They keep labelled entries in short blocks
that are never packed, and store the others as any `Fifo` does.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final

from dthreading.wire.kinds.queue_items import count_fitting
from replicas.objects.large_collections import BY_SERIAL, Shards
from replicas.objects.queues.entries import (
    PACKED_BYTES_MAX,
    ROW_BYTES_MAX,
    ROW_ENTRIES_MAX,
    Entries,
    Priority,
    QueueEntry,
    Run,
    RunRow,
    concatenate,
    item_sizes,
    skip_entries,
    split,
)
from replicas.objects.queues.sorted_store import Sorted

OLDER_MAX: Final = 1024
"""`take_out` searches from the end, and gives up after passing this many entries that are older than its target. Only
requeued entries can be older and yet lie behind it, and a target that is gone must not cost a scan of the whole queue.
"""

RUN_ENTRIES_MIN: Final = 16
"""A shorter batch is stored like single items, which are packed later: a run costs as much memory as three entries."""

RUN_ENTRIES: Final = 512
"""How many single items are packed into one run. They are packed only once as many again follow them, so that the top
of a stack is not packed and unpacked in turn.
"""


class Fifo:
    """A store that hands out its oldest entry first. Its docstrings also describe the methods of the other stores."""

    def __init__(self) -> None:
        # Invariant: no block is empty.
        self._blocks: deque[Entries] = deque()
        self.size = 0
        """The number of entries. Unlike `len()`, reading it costs no Python call."""

    def __len__(self) -> int:
        return self.size

    def append(self, entry: QueueEntry) -> None:
        """Adds one entry."""
        self.size += 1
        block = self._blocks[-1] if self._blocks else None
        if not isinstance(block, list):
            self._blocks.append([entry])
            return
        block.append(entry)
        if len(block) >= 2 * RUN_ENTRIES:
            self._split_last_block(has_priorities=entry.priority is not None)

    def _split_last_block(self, *, has_priorities: bool) -> None:
        """Moves the oldest `RUN_ENTRIES` of the last block to a block of their own, as a run if they are small."""
        older, newer = split(self._blocks[-1], RUN_ENTRIES)
        self._blocks[-1] = newer
        is_small = sum(item_sizes(older, RUN_ENTRIES)) <= RUN_ENTRIES * PACKED_BYTES_MAX
        # The postponed entries of a PriorityQueue have priorities, which a run would lose.
        if is_small and not has_priorities:
            older = Run.of(older)
        self._blocks.insert(-1, older)

    def extend(self, entries: Iterable[QueueEntry]) -> None:
        """Adds the entries in their order."""
        if isinstance(entries, Run) and len(entries) >= RUN_ENTRIES_MIN:
            self._blocks.append(entries)
            self.size += len(entries)
        else:
            for entry in entries:
                self.append(entry)

    def pop(self) -> QueueEntry:
        """Removes and returns the next entry. The store must not be empty."""
        block = self._blocks[0]
        if isinstance(block, Run):
            block = self._unpack(0)
        if len(block) == 1:
            self._blocks.popleft()
        self.size -= 1
        return block.pop(0)

    def pop_many(self, n: int) -> Entries:
        """Removes and returns the next `n` entries. The store must have that many."""
        self.size -= n
        parts: list[Entries] = []
        while n:
            part, rest = split(self._blocks.popleft(), n)
            if rest:
                self._blocks.appendleft(rest)
            parts.append(part)
            n -= len(part)
        return concatenate(parts)

    def peek(self, n: int) -> Iterable[QueueEntry]:
        """Returns up to `n` entries, in the order in which `pop` would. Read the result before the store changes."""
        return islice(chain.from_iterable(self._blocks), n)

    def entries_from(self, start: int) -> Iterator[QueueEntry]:
        """Yields all entries but the first `start`, without visiting those, and without leaving a block unpacked."""
        return skip_entries(start, self._blocks, iter)

    def peek_sizes(self, n: int) -> Sequence[int]:
        """Returns the sizes of the items of `peek(n)`."""
        sizes: list[int] = []
        for block in self._blocks:
            sizes += item_sizes(block, n - len(sizes))
            if len(sizes) == n:
                break
        return sizes

    def oldest(self) -> int:
        """Returns the serial of the entry that has waited longest, for display. The store must not be empty."""
        block = self._blocks[0]
        if isinstance(block, Run):
            return block.serials[0]
        return block[0].serial

    def put_back(self, entries: list[QueueEntry]) -> None:
        """Inserts `entries` at the head, so that they are popped next, in their order."""
        if entries:
            self._blocks.appendleft(entries[:])
            self.size += len(entries)

    def take_out(self, priority: Priority, serial: int) -> QueueEntry | None:  # noqa: ARG002 - `Sorted` needs it
        """Removes and returns the entry with this serial, or returns None if it is not found."""
        older = 0
        for blocks_back, block in enumerate(reversed(self._blocks), 1):
            for entries_back, entry in enumerate(reversed(list(block)), 1):
                if entry.serial == serial:
                    return self._remove(-blocks_back, -entries_back)
                if entry.serial < serial:
                    older += 1
                if older > OLDER_MAX:
                    return None
        return None

    def _remove(self, index: int, position: int) -> QueueEntry:
        """Removes the entry at that position of that block."""
        block = self._unpack(index)
        if len(block) == 1:
            del self._blocks[index]
        self.size -= 1
        return block.pop(position)

    def _unpack(self, index: int) -> list[QueueEntry]:
        """Turns the block at `index` into a list, if it is a run, and returns the list."""
        block = self._blocks[index]
        if isinstance(block, Run):
            block = self._blocks[index] = list(block)
        return block

    def dump_rows(self) -> Iterable[object]:
        """Returns one snapshot row for each present entry. Later changes of the store do not affect the rows."""
        # The copy is made at once: a generator expression evaluates its first iterable when it is created.
        return (entry.row() for block in self._copy_blocks() for entry in block)

    def load_row(self, row: tuple[Priority, int, bytes]) -> QueueEntry:
        """Appends and returns the entry of one row from `dump_rows`."""
        entry = QueueEntry(*row)
        self.append(entry)
        return entry

    def dump_runs(self) -> Iterable[object]:
        """Like `dump_rows`, but each row is a `RunRow` of many entries."""
        return _rows_of(self._copy_blocks())

    def load_run(self, row: Sequence[Any]) -> int:
        """Appends the entries of one row from `dump_runs`. Returns the total size of their items."""
        run = RunRow(*row).run()
        self.extend(run)
        return len(run.items)

    def _copy_blocks(self) -> Iterable[Entries]:
        """Returns the blocks as they are now, for a snapshot. The oldest entry is the first, even of a `Lifo`."""
        return [block if isinstance(block, Run) else block.copy() for block in self._blocks]  # a run is never changed


class Lifo(Fifo):
    """A store that hands out its newest entry first."""

    def pop(self) -> QueueEntry:
        return self._remove(-1, -1)

    def pop_many(self, n: int) -> Entries:
        entries: list[QueueEntry] = []
        while (left := n - len(entries)) > 0:
            block = self._unpack(-1)
            entries += reversed(block[-left:])
            del block[-left:]
            if not block:
                self._blocks.pop()
        self.size -= n
        return entries

    def peek(self, n: int) -> Iterable[QueueEntry]:
        # The blocks that are reached stay unpacked, as `pop_many` needs them. Their entries do not change.
        blocks = (reversed(self._unpack(-back)) for back in range(1, len(self._blocks) + 1))
        return islice(chain.from_iterable(blocks), n)

    def entries_from(self, start: int) -> Iterator[QueueEntry]:
        return skip_entries(start, reversed(self._blocks), lambda block: reversed(list(block)))

    def peek_sizes(self, n: int) -> Sequence[int]:
        return item_sizes(list(self.peek(n)), n)

    def put_back(self, entries: list[QueueEntry]) -> None:
        """Pushes `entries` on top, so that they are popped next, in their order."""
        self.extend(reversed(entries))


def _rows_of(blocks: Iterable[Entries]) -> Iterator[tuple[object, ...]]:
    """Turns the blocks into `RunRow`s, each as large as the limits of a row allow."""
    remaining = iter(blocks)
    store = Fifo()
    is_first = True
    while True:
        while store.size < ROW_ENTRIES_MAX and (block := next(remaining, None)) is not None:
            store._blocks.append(block)  # noqa: SLF001 - `extend` would visit each entry
            store.size += len(block)
        if not store:
            return
        entries = store.pop_many(count_fitting(store.peek_sizes(ROW_ENTRIES_MAX), ROW_BYTES_MAX))
        yield tuple(RunRow.of(entries, begins_block=is_first))
        is_first = False


type Store = Fifo | Sorted
"""Any queue's store. If priorities cannot be compared, `append` raises TypeError and changes nothing; `extend` raises
it too, but keeps the entries before the offending one.
"""


# --- Stores with an index of their labelled entries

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
        """Gives the snapshots in progress a copy of the entries. It must be called before each change."""
        if self.saved is not None:
            self.saved += self
            self.saved = None


class IndexedFifo(Fifo):
    """A `Fifo` that finds any labelled entry in constant time.

    It takes over the entries of `store`, none of which is labelled. `is_labelled` is called with a serial.
    """

    def __init__(self, store: Fifo, is_labelled: Callable[[int], object]) -> None:
        self._blocks = store._blocks  # noqa: SLF001 - the same class
        self.size = store.size
        self._is_labelled = is_labelled
        self._block_of: Shards[int, _IndexedBlock] = Shards(BY_SERIAL)

    def has(self, serial: int) -> bool:
        """Returns whether the store has the labelled entry with this serial."""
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
        """Loads a row of a snapshot. A run with labelled entries is unpacked, so that they can be indexed."""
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
        """Returns the block at `index` as a list, which the caller may change without affecting a snapshot."""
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
    """A `Lifo` that finds any labelled entry in constant time."""

    def put_back(self, entries: list[QueueEntry]) -> None:
        Lifo.put_back(self, entries)


def _position_in(block: _IndexedBlock, serial: int) -> int:
    return [entry.serial for entry in block].index(serial)

# SPDX-License-Identifier: Apache-2.0
"""The stores as plain lists, and random calls that compare a store with its model."""

import random
from bisect import bisect_left, insort
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import pytest

from dthreading.wire.codec import pack_state, unpack_state
from replicas.objects.queues import sorted_store
from replicas.objects.queues.entries import PACKED_BYTES_MAX, QueueEntry, Run
from replicas.objects.queues.sorted_store import Sorted, _in_order
from replicas.objects.queues.stores import Store


class ListModel:
    """A FIFO store, or with `is_stack` a LIFO store."""

    def __init__(self, *, is_stack: bool) -> None:
        self.is_stack = is_stack
        self.blocks: list[list[QueueEntry]] = [[]]

    def append(self, entry: QueueEntry) -> None:
        self.blocks[0].append(entry)

    def pop(self) -> QueueEntry:
        return self.blocks[0].pop(-1 if self.is_stack else 0)

    def put_back(self, entry: QueueEntry) -> None:
        self.blocks[0].insert(len(self.blocks[0]) if self.is_stack else 0, entry)

    def take_out(self, wanted: QueueEntry) -> QueueEntry | None:
        for block in self.blocks:
            for position, entry in enumerate(block):
                if entry[:3] == wanted[:3]:
                    return block.pop(position)
        return None

    def rows(self) -> list[Any]:
        return [entry[:3] for entry in self.blocks[0]]


class SortedModel(ListModel):
    """Sorted blocks, with the boundaries that released replicas have."""

    def __init__(self) -> None:
        self.blocks = []

    def append(self, entry: QueueEntry) -> None:
        if not self.blocks:
            self.blocks.append([entry])
            return
        index = min(bisect_left(self.blocks, entry, key=lambda block: block[-1]), len(self.blocks) - 1)
        insort(block := self.blocks[index], entry)
        if len(block) > sorted_store.BLOCK_MAX:
            self.blocks[index : index + 1] = block[: len(block) // 2], block[len(block) // 2 :]

    def pop(self) -> QueueEntry:
        entry = self.blocks[0].pop(0)
        self.blocks = list(filter(None, self.blocks))
        return entry

    def put_back(self, entry: QueueEntry) -> None:
        try:
            self.append(entry)
        except TypeError:
            self.blocks.insert(0, [entry])

    def take_out(self, wanted: QueueEntry) -> QueueEntry | None:
        try:
            block = self.blocks[bisect_left(self.blocks, wanted[:2], key=lambda block: block[-1])]
            position = bisect_left(block, wanted[:2])
        except IndexError, TypeError:
            return None
        entry = block.pop(position) if block[position][:3] == wanted[:3] else None
        self.blocks = list(filter(None, self.blocks))
        return entry

    def rows(self) -> list[Any]:
        return [(entry[:3], position == 0) for block in self.blocks for position, entry in enumerate(block)]


def from_runs(store: Store) -> Store:
    """The store after a restart from a snapshot of machine version 4."""
    again = type(store)()
    size = sum(again.load_run(unpack_state(pack_state(row))) for row in store.dump_runs())
    assert size == sum(from_rows(store).peek_sizes(len(store)))
    return again


def old_rows(store: Store) -> list[Any]:
    """The rows of a snapshot of an older machine version: each entry, and if sorted, whether it begins a block."""
    if isinstance(store, Sorted):
        blocks = map(_in_order, store._capture_blocks())
        return [(entry.row(), position == 0) for block in blocks for position, entry in enumerate(block)]
    return list(store.dump_rows())


def from_rows(store: Store) -> Store:
    """The store after a restart from a snapshot of an older machine version."""
    again = type(store)()
    for row in old_rows(store):
        again.load_row(unpack_state(pack_state(row)))
    return again


def compare(store: Store, model: ListModel, seed: int, priority_of: Callable[[random.Random], Any]) -> None:
    """Makes the same random calls on both, and checks all results and rows."""
    rng = random.Random(seed)
    made: list[QueueEntry] = []
    images = []

    def new_entry() -> QueueEntry:
        size = PACKED_BYTES_MAX * 9 if rng.random() < 0.005 else rng.randrange(4)
        priority = priority_of(rng)
        item = rng.randbytes(size) + pack_state(priority) * rng.randrange(3)
        made.append(QueueEntry(priority, len(made) + 1, item, rng.choice([7, 7, 8])))
        return made[-1]

    for _ in range(500):
        n = min(len(store), rng.choice([1, 3, 20]))
        match rng.randrange(30):
            case 0:
                peeked, sizes, expected = list(store.peek(n)), store.peek_sizes(n), [model.pop() for _ in range(n)]
                assert peeked == list(store.pop_many(n)) == expected
                assert list(sizes) == [len(item) for _, _, item, _ in expected]
            case 1 | 2:
                taken = [store.pop() for _ in range(n)]
                assert taken == [model.pop() for _ in range(n)]
                returned = rng.sample(taken, rng.randint(0, n))
                store.put_back(returned)
                for entry in reversed(returned):
                    model.put_back(entry)
            case 3 if made:
                priority, serial, _, _ = wanted = rng.choice(made)
                assert store.take_out(priority, serial) == model.take_out(wanted)
            case 4:
                images += [(old_rows(store), model.rows()), (store.dump_runs(), list(from_rows(store).dump_runs()))]
            case 5 if rng.random() < 0.3:
                store = rng.choice([from_runs, from_rows])(store)
                model.blocks = [[(*entry[:3], 0) for entry in block] for block in model.blocks]
            case 6 if not isinstance(model, SortedModel):
                batch = [new_entry() for _ in range(rng.randint(1, 20))]
                store.extend(Run.of(batch))
                model.blocks[0] += batch
            case _:
                _add_to_both(store, model, [new_entry() for _ in range(rng.choice([1] * 9 + [4]))])
        assert len(store) == sum(map(len, model.blocks))
    for image, expected in [*images, (old_rows(store), model.rows())]:
        assert list(map(pack_state, image)) == list(map(pack_state, expected))


def _add_to_both(store: Store, model: ListModel, entries: list[QueueEntry]) -> None:
    outcome: AbstractContextManager[object] = nullcontext()
    try:
        for entry in entries:
            model.append(entry)
    except TypeError:
        outcome = pytest.raises(TypeError)
    with outcome:
        if len(entries) == 1:
            store.append(entries[0])
        else:
            store.extend(entries)

# SPDX-License-Identifier: Apache-2.0
"""The FIFO and LIFO stores, and their runs in snapshots."""

import tracemalloc

import pytest

from dthreading.wire.codec import pack_state
from replicas.objects.queues import stores
from replicas.objects.queues.entries import ROW_BYTES_MAX, ROW_ENTRIES_MAX, QueueEntry, Run
from replicas.objects.queues.stores import RUN_ENTRIES, Fifo, Lifo
from tests.replicas.objects.queues.store_models import ListModel, compare, from_runs, old_rows


def filled(sizes: list[int]) -> Fifo:
    store = Fifo()
    store.extend(QueueEntry(None, serial, bytes(size), 0) for serial, size in enumerate(sizes, 1))
    return store


@pytest.mark.parametrize("cls", [Fifo, Lifo])
@pytest.mark.parametrize("seed", range(6))
def test_store_agrees_with_a_list(cls: type[Fifo], seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, small in {"RUN_ENTRIES": 4, "RUN_ENTRIES_MIN": 3, "ROW_ENTRIES_MAX": 7, "ROW_BYTES_MAX": 10}.items():
        monkeypatch.setattr(stores, name, small)
    compare(cls(), ListModel(is_stack=cls is Lifo), seed, lambda _: None)


def test_fifo_hands_out_a_whole_batch_without_copying_its_items() -> None:
    store, run = Fifo(), Run.of([QueueEntry(None, serial, b"item", 7) for serial in range(100)])
    store.extend(run)
    assert store.pop_many(100).items is run.items


def test_fifo_keeps_priorities_of_many_entries() -> None:
    store, entries = Fifo(), [QueueEntry(serial % 3, serial, b"", 0) for serial in range(3 * RUN_ENTRIES)]
    store.extend(entries)
    assert store.pop_many(len(entries)) == entries


def test_fifo_packs_single_items() -> None:
    tracemalloc.start()
    try:
        store = filled([100] * 20_000)
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size / len(store) < 150


@pytest.mark.parametrize("sizes", [[], [0], [10] * 3000, [0, 5, ROW_BYTES_MAX + 1, 7, *[2000] * 1100, 0]], ids=len)
def test_runs_restore_entries(sizes: list[int]) -> None:
    store = filled(sizes)
    assert old_rows(from_runs(store)) == old_rows(store)


def test_runs_hold_many_small_items_and_few_large_ones() -> None:
    assert len(list(filled([100] * (8 * ROW_ENTRIES_MAX)).dump_runs())) == 8
    assert max(len(pack_state(row)) for row in filled([50_000] * 20).dump_runs()) <= ROW_BYTES_MAX


@pytest.mark.parametrize(("older", "is_found"), [(2, True), (3, False)])
def test_take_out_searches_past_a_limited_number_of_older_entries(
    older: int, is_found: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stores, "OLDER_MAX", 2)
    store = filled([0] * older)
    store.put_back([QueueEntry(None, 9, b"item")])
    assert (store.take_out(None, 9) is not None) == is_found

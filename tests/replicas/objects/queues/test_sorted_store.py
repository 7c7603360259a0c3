# SPDX-License-Identifier: Apache-2.0
"""The store of a PriorityQueue, whose blocks are lists or packed."""

import random
import tracemalloc
from typing import Any

import pytest

from dthreading.wire.codec import pack, pack_state
from dthreading.wire.limits import ELEMENTS_MAX
from dthreading.wire.values import encode_item, priority_of
from replicas.machine.core import Machine
from replicas.objects.queues import sorted_store
from replicas.objects.queues.entries import PACKED_BYTES_MAX, ROW_BYTES_MAX, QueueEntry, RunRow
from replicas.objects.queues.sorted_store import Sorted
from tests.replicas.machine.harness import bench_of
from tests.replicas.objects.queues.store_models import SortedModel, compare, from_runs, old_rows


def one_shape(rng: random.Random) -> Any:
    return rng.choice([rng.randrange(9), 1.0, True, 2**70]), (rng.choice("abc"),)


def mixed_shapes(rng: random.Random) -> Any:
    """Some of these cannot be compared with others."""
    number = rng.randrange(40)
    if rng.random() < 0.03:
        return rng.choice([(number, 1), (number,), (number, ("a",)), (number, (1,)), "text"])
    return number, rng.choice("abc")


def filled(count: int, size: int) -> Sorted:
    rng, store = random.Random(1), Sorted()
    store.extend(QueueEntry((rng.random(), "text"), serial, bytes(size), 0) for serial in range(count))
    return store


@pytest.mark.parametrize("new_priority", [one_shape, mixed_shapes, random.Random.random])
@pytest.mark.parametrize("seed", range(6))
def test_sorted_agrees_with_sorted_lists(new_priority: Any, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Older replicas pack nothing, and those that have loaded a snapshot have packed other blocks."""
    monkeypatch.setattr(sorted_store, "BLOCK_MAX", 8)
    compare(Sorted(), SortedModel(), seed, new_priority)


def test_extend_keeps_entries_before_incomparable_priority() -> None:
    store = Sorted()
    with pytest.raises(TypeError):
        store.extend(
            [QueueEntry(2, 1, b"a"), QueueEntry(1, 2, b"b"), QueueEntry("text", 3, b"c"), QueueEntry(0, 4, b"d")]
        )
    assert [item for _, _, item, _ in store.pop_many(len(store))] == [b"b", b"a"]


def test_long_queue_is_packed() -> None:
    tracemalloc.start()
    try:
        store = filled(20_000, 100)
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size / len(store) < 180


def test_item_that_is_its_own_priority_is_stored_once() -> None:
    store, items = Sorted(), [(serial / 7, "x" * 100) for serial in range(100)]
    store.extend(QueueEntry(priority_of(item), serial, encode_item(item), 0) for serial, item in enumerate(items))
    assert len(pack_state(list(store.dump_runs()))) < 130 * len(items)
    assert [item for _, _, item, _ in from_runs(store).pop_many(100)] == list(map(encode_item, items))


@pytest.mark.parametrize(
    ("count", "size"), [(0, 0), (1, 0), (3000, 10), (1100, PACKED_BYTES_MAX), (1100, 2000), (3, ROW_BYTES_MAX + 1)]
)
def test_runs_restore_entries_and_blocks(count: int, size: int) -> None:
    store = filled(count, size)
    assert old_rows(from_runs(store)) == old_rows(store)


def test_rows_hold_many_small_items_and_few_large_ones() -> None:
    assert len(list(filled(4000, 100).dump_runs())) <= 8
    assert max(len(pack_state(row)) for row in filled(20, 50_000).dump_runs()) <= ROW_BYTES_MAX


def test_runs_of_long_priorities_can_be_loaded() -> None:
    """Together they have more elements than one record may."""
    store = Sorted()
    store.extend(QueueEntry((0,) * ELEMENTS_MAX, serial, b"", 0) for serial in range(20))
    assert old_rows(from_runs(store)) == old_rows(store)


def test_run_of_small_entries_can_be_loaded() -> None:
    """Although `dump_runs` would have packed them."""
    store, entries = Sorted(), [QueueEntry(1, 2, b"a"), QueueEntry(5, 1, b"b")]
    store.load_run(RunRow.of(entries, pack_state((1, 5)), begins_block=True))
    assert store.pop_many(2) == entries


def test_put_back_unpacks_no_inner_block(monkeypatch: pytest.MonkeyPatch) -> None:
    """A thousand returned items would otherwise stop the replica for seconds."""
    store, unpacked = filled(10_000, 0), []
    monkeypatch.setattr(sorted_store, "unpack_stream", unpacked.append)
    store.put_back([QueueEntry((tenths / 10, "text"), -tenths, b"", 0) for tenths in range(1, 10)])
    assert (len(store), unpacked) == (10_009, [])


def test_large_priorities_are_split_over_rows_of_limited_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.objects.queues.sorted_store.ROW_BYTES_MAX", 1000)
    bench = bench_of()
    jobs = bench.open().attach("PriorityQueue", "q", 0, False)
    for letter in "abcdef":
        jobs.put(False, letter.encode(), letter * (1500 if letter == "c" else 400))
    assert max(len(pack(tuple(row))) for row in bench.object("q").dump_rows()) < 1600
    bench.machine = Machine.restore([bench.machine.dump()])
    assert b"".join(jobs.get(False) for _ in range(6)) == b"abcdef"


@pytest.mark.parametrize("filled_by", ["append", "extend", "reinsert", "snapshot"])
def test_returned_entry_keeps_its_place_among_equal_priorities_in_a_packed_block(
    filled_by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sorted_store, "BLOCK_MAX", 8)
    store, entries = Sorted(), [QueueEntry(0, serial, b"item") for serial in range(1, 31)]
    others = entries[:13] + entries[14:]
    if filled_by == "append":
        for entry in others:
            store.append(entry)
    else:
        (store.reinsert if filled_by == "reinsert" else store.extend)(others)
    if filled_by == "snapshot":
        store = from_runs(store)
    store.reinsert([entries[13]])
    assert store.pop_many(30) == entries


def test_batch_of_mixed_tuples_is_compared_with_the_entries_of_an_inner_block(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a later get would fail, instead of this put."""
    monkeypatch.setattr(sorted_store, "BLOCK_MAX", 8)
    store = Sorted()
    store.extend(QueueEntry((n, "text" if n % 2 else 0), n, b"item") for n in range(1, 31))
    with pytest.raises(TypeError):
        store.extend([QueueEntry((14, "text"), 31, b"item"), QueueEntry((15, 0), 32, b"item")])


def test_returned_entries_go_ahead_of_newer_ones_that_were_loaded_unpacked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_store, "BLOCK_MAX", 8)
    store, loaded = Sorted(), [QueueEntry(n, 100 + n, b"item") for n in range(8)]
    store.load_run(RunRow.of(loaded, pack_state(tuple(range(8))), begins_block=True))
    returned = [QueueEntry(serial % 8, serial, b"item") for serial in range(1, 41)]
    store.reinsert(returned)
    assert store.pop_many(48) == sorted(loaded + returned)


@pytest.mark.parametrize("seed", range(5))
def test_can_compare_agrees_with_comparing_every_entry(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_store, "BLOCK_MAX", 4)
    rng, store = random.Random(seed), Sorted()
    for serial in range(1, 200):
        entry = QueueEntry((rng.randrange(40), rng.choice([1, 2, 3, "a"])), serial, b"")
        clashing = [
            other.serial
            for other in store.entries_from(0)
            if other.priority[0] == entry.priority[0] and type(other.priority[1]) is not type(entry.priority[1])
        ]
        assert store.can_compare(entry, leaving=None) == (not clashing)
        if clashing:
            assert store.can_compare(entry, leaving=rng.choice(clashing)) == (len(clashing) == 1)
        else:
            store.append(entry)

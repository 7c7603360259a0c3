# SPDX-License-Identifier: Apache-2.0
"""The stores' batch methods, and their runs in snapshots."""

from __future__ import annotations

import random
from typing import Any, cast

import pytest

from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.limits import ELEMENTS_MAX
from replicas.objects.kinds import stores
from replicas.objects.kinds.stores import BLOCK_MAX, RUN_BYTES_MAX, RUN_ENTRIES_MAX, Fifo, Lifo, Sorted, Store

STORES = [Fifo, Lifo, Sorted]


def filled(cls: type[Store], sizes: list[int]) -> Store:
    rng, store = random.Random(1), cls()
    for serial, size in enumerate(sizes, 1):
        priority = (rng.randrange(50), "text", 2**70) if cls is Sorted else None
        store.append((priority, serial, rng.randbytes(size), 0))
    return store


def reloaded(store: Store) -> tuple[Store, int]:
    again = type(store)()
    return again, sum(again.load_run(unpack_state(pack_state(row))) for row in store.dump_runs())


@pytest.mark.parametrize("cls", STORES)
def test_pop_many_and_peek_agree_with_pop(cls: type[Store]) -> None:
    one, many = (filled(cls, [3] * (3 * BLOCK_MAX)) for _ in range(2))
    for n in (0, 1, BLOCK_MAX + 5, 2 * BLOCK_MAX - 6):
        expected = [one.pop() for _ in range(n)]
        assert list(many.peek(n)) == expected
        assert many.pop_many(n) == expected
        assert list(many.dump_rows()) == list(one.dump_rows())
    assert (len(many), list(many.peek(5))) == (0, [])


def test_extend_keeps_entries_before_incomparable_priority() -> None:
    store = Sorted()
    with pytest.raises(TypeError):
        store.extend([(2, 1, b"a", 0), (1, 2, b"b", 0), ("text", 3, b"c", 0), (0, 4, b"d", 0)])
    assert [item for _, _, item, _ in store.pop_many(len(store))] == [b"b", b"a"]


@pytest.mark.parametrize("cls", STORES)
@pytest.mark.parametrize("sizes", [[], [0], [10] * 3000, [0, 5, RUN_BYTES_MAX + 1, 7, *[1000] * 600, 0]], ids=len)
def test_runs_restore_entries_and_blocks(cls: type[Store], sizes: list[int]) -> None:
    store = filled(cls, sizes)
    again, size = reloaded(store)
    assert (len(again), size) == (len(sizes), sum(sizes))
    assert list(again.dump_rows()) == list(store.dump_rows())
    assert list(again.dump_runs()) == list(store.dump_runs())


@pytest.mark.parametrize("cls", STORES)
def test_runs_hold_many_small_items_and_few_large_ones(cls: type[Store]) -> None:
    assert len(list(filled(cls, [100] * (8 * RUN_ENTRIES_MAX)).dump_runs())) <= 16
    assert max(len(pack_state(row)) for row in filled(cls, [50_000] * 20).dump_runs()) <= RUN_BYTES_MAX


def test_runs_of_long_priorities_can_be_loaded() -> None:
    """Together they have more elements than one record may."""
    store = Sorted()
    long: tuple[Any, ...] = (0,) * ELEMENTS_MAX
    store.extend((long, serial, b"", 0) for serial in range(20))
    assert list(reloaded(store)[0].dump_rows()) == list(store.dump_rows())


@pytest.mark.parametrize("cls", STORES)
def test_dump_runs_ignores_later_changes(cls: type[Store]) -> None:
    store = filled(cls, [10] * 2000)
    expected, runs = list(store.dump_runs()), store.dump_runs()
    store.pop_many(1500)
    assert list(runs) == expected


def history_of_sorted(seed: int) -> list[Any]:
    """A store's results for random calls. Some priorities have another shape, or cannot be compared."""
    rng, store = random.Random(seed), Sorted()
    seen: list[Any] = []
    images = []
    priorities: list[Any] = []
    for serial in range(1500):
        priority: Any = (rng.randrange(40), rng.choice("abc"))
        if seed % 2 and rng.random() < 0.004:
            priority = rng.choice([(rng.randrange(40), 1), (1.5, "a"), (rng.randrange(40), ("a",)), "text"])
        priorities.append(priority)
        try:
            store.append((priority, serial, b"", 0))
        except TypeError:
            seen.append("refused")
        n = min(len(store), rng.choice([1, 1, 20]))
        match rng.randrange(60):
            case 0:
                seen.append(store.pop_many(n))
            case 1:
                seen.append(list(store.peek(40)))
            case 2:
                store.put_back([store.pop() for _ in range(n)])
            case 3:
                seen.append([store.pop() for _ in range(n)])
            case 4:
                seen.append(store.take_out(priorities[wanted := rng.randrange(serial + 1)], wanted))
            case 5:
                images += [store.dump_runs(), store.dump_rows()]
            case 6 if rng.random() < 0.2:
                store = cast("Sorted", reloaded(store)[0])
    return [*seen, *map(list, images), list(store.dump_rows())]


@pytest.mark.parametrize("seed", range(12))
def test_sorting_blocks_late_changes_nothing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Older replicas, and those that have loaded a snapshot, sort at other moments."""
    monkeypatch.setattr(stores, "BLOCK_MAX", 8)
    late = history_of_sorted(seed)
    monkeypatch.setattr(stores, "_shape_of", lambda _: None)
    assert late == history_of_sorted(seed)

# SPDX-License-Identifier: Apache-2.0
"""A sequence in blocks behaves as a list does."""

import random
from bisect import bisect_left, insort

import pytest

from replicas.objects import large_collections
from replicas.objects.large_collections import Blocks


@pytest.fixture(autouse=True)
def _short_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_collections, "BLOCK", 8)


def assert_equal(found: Blocks, model: list[int], rng: random.Random) -> None:
    start, stop = sorted(rng.randint(0, len(model)) for _ in range(2))
    assert (found.size, found.slice(0, found.size), found.slice(start, stop)) == (len(model), model, model[start:stop])
    assert start == len(model) or found.at(start) == model[start]
    assert len(found._blocks) == 1 or all(2 <= len(block) <= 16 for block in found._blocks)


def test_replace_and_append_match_a_list() -> None:
    rng, found, model = random.Random(0), Blocks(list), list[int]()
    for number in range(1000):
        start = rng.randint(0, len(model))
        stop = min(len(model), start + rng.choice((0, 1, 5, 40)))
        new = [rng.randrange(1000) for _ in range(rng.choice((0, 1, 3, 40)))]
        found.replace(start, stop, new)
        model[start:stop] = new
        found.append(number)
        model.append(number)
        assert_equal(found, model, rng)


def test_add_and_remove_match_a_sorted_list() -> None:
    rng, found, model = random.Random(0), Blocks(list), list[int]()
    for step in range(2000):
        if model and rng.random() < (0.3 if step % 500 < 250 else 0.8):
            found.remove(model.pop(rng.randrange(len(model))))
        else:
            found.add(number := rng.randrange(10**9))
            insort(model, number)
        assert found.count_below(number) == bisect_left(model, number)
        assert_equal(found, model, rng)


def test_extend_and_remove_many_match_a_sorted_list() -> None:
    rng, found, model = random.Random(0), Blocks(list), list[int]()
    for step in range(500):
        added = range(100 * step, 100 * step + rng.choice((0, 1, 5, 60)))
        found.extend(added)
        model += added
        start, share = rng.randint(0, len(model)), rng.choice((0.3, 1))
        removed = [number for number in model[start : start + rng.choice((1, 9, 90))] if rng.random() < share]
        found.remove_many(removed)
        model = sorted({*model} - {*removed})
        assert_equal(found, model, rng)

# SPDX-License-Identifier: Apache-2.0
"""A dict in shards behaves as a dict does."""

import random

import pytest

from replicas.objects.large_collections import BY_HASH, Shards


@pytest.mark.parametrize(("shift", "keys"), [(2, list(range(30))), (BY_HASH, [bytes([n]) for n in range(30)])])
def test_shards_match_a_dict_and_copies_keep_their_content(shift: int, keys: list[object]) -> None:
    rng, found, model, copies = random.Random(0), Shards(shift), dict[object, int](), []
    for step in range(500):
        key = rng.choice(keys)
        if rng.random() < 0.5:
            found.set(key, step)
            model[key] = step
        else:
            assert found.pop(key) == model.pop(key, None)
        some = rng.sample(keys, rng.randrange(8))
        if rng.random() < 0.5:
            found.set_many(some, range(len(some)))
            model.update(zip(some, range(len(some)), strict=True))
        else:
            present = [key for key in some if key in model]
            assert found.pop_many(present) == [*map(model.pop, present)]
        if rng.random() < 0.1:
            copies.append((found.copy(), model.copy()))
        assert [*map(found.get, keys)] == found.get_many(keys) == [*map(model.get, keys)]
        assert all(found.dicts.values())
    assert [dict(copy.items()) for copy, _ in copies] == [content for _, content in copies]

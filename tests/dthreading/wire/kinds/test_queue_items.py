# SPDX-License-Identifier: Apache-2.0
"""A batch of items as their sizes and their concatenated bodies."""

import pytest

from dthreading.wire.kinds.queue_items import count_fitting, cut, joined, sizes_of

ITEMS = [b"ab", b"", b"c" * 70_000, b"d"]


@pytest.mark.parametrize("items", [[], [b""], [b"ab", b"cd"], ITEMS], ids=["none", "empty", "equal sizes", "mixed"])
def test_items_round_trip(items):
    sizes, bodies = joined(items)
    assert cut(bodies, sizes_of(sizes)) == items


@pytest.mark.parametrize(("first", "count"), [(0, 0), (1, 2), (2, None), (4, None)])
def test_part_of_batch_is_read_from_its_offset(first, count):
    sizes, bodies = joined(ITEMS)
    offset = sum(sizes_of(sizes, 0, first))
    assert cut(bodies[offset:], sizes_of(sizes, first, count)) == ITEMS[first:][:count]


@pytest.mark.parametrize(("bytes_max", "count"), [(0, 1), (4, 2), (5, 3), (6, 4)])
def test_count_fitting_is_at_least_one(bytes_max: int, count: int) -> None:
    assert count_fitting([3, 0, 2, 1], bytes_max) == count

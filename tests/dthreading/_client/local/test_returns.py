# SPDX-License-Identifier: Apache-2.0
"""Counting how often the items of a private queue have come back."""

from dthreading._client.local.returns import Returns, Taken
from dthreading.wire.kinds.deliveries import RETURNS_TO_TAIL


def test_item_returns_to_head_until_limit_and_then_to_tail():
    returns, item = Returns(), {"not": "hashable"}
    places = [returns.give_back(returns.take([item], are_last=True)) for _ in range(RETURNS_TO_TAIL + 1)]
    assert places == [([item], [])] * (RETURNS_TO_TAIL - 1) + [([], [item])] * 2


def test_equal_items_are_counted_separately():
    returns, returned, fresh = Returns(), [], []
    returns.give_back([Taken(returned, 0)])
    assert [taken.returns for taken in returns.take([fresh, returned], are_last=False)] == [0, 1]


def test_count_ends_when_block_keeps_its_item():
    returns = Returns()
    returns.give_back([Taken("job", 0)])
    assert [returns.take(["job"], are_last=False)[0].returns for _ in range(2)] == [1, 0]


def test_counts_end_when_queue_is_emptied():
    returns = Returns()
    returns.give_back([Taken("taken by get", 0)])
    returns.take(["last"], are_last=True)
    assert returns.take(["taken by get"], are_last=False) == [Taken("taken by get", 0)]

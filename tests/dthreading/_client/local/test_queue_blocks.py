# SPDX-License-Identifier: Apache-2.0
"""How often the entries of a private queue have come back, and where they go."""

from collections import deque

from dthreading._client.local.queue_blocks import LocalBlocks
from dthreading.wire.kinds.deliveries import RETURNS_TO_TAIL


def test_entry_that_keeps_coming_back_goes_to_tail_and_its_equal_does_not():
    blocks, head, tail = LocalBlocks(int), deque(), deque()
    bad, equal = [], []
    for _ in range(RETURNS_TO_TAIL):
        blocks.count_returns([bad])
    taken = [bad, equal]
    blocks.put_back(taken, head.appendleft, tail)
    assert (taken, list(map(id, head)), list(map(id, tail))) == ([], [id(equal)], [id(bad)])


def test_forgotten_entry_is_not_kept():
    blocks, entry = LocalBlocks(int), object()
    blocks.count_returns([entry])
    blocks.forget([entry])
    assert not blocks.returns

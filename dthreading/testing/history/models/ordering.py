# SPDX-License-Identifier: Apache-2.0
"""Guesses the order in which items went through a FIFO queue, from when each was put and taken.

Two overlapping puts do not show their order, and the gets that do may come much later. A search that guesses wrong at
the puts finds out only then, and must redo everything in between. So the guess considers both. It only decides what the
search tries first, and cannot change the verdict.
"""

import heapq
import math
from collections import defaultdict, deque
from collections.abc import Sequence
from itertools import islice
from typing import NamedTuple

from dthreading.testing.history.recorded import Call

__all__ = ["ItemOrder", "order_of_items"]

WINDOW_MAX = 64
"""How many candidates for the next item are considered. A history with more overlap cannot be searched anyway."""


class _PutAndGet(NamedTuple):
    """The put of one item, and the get that received the item, if any."""

    put: Call
    get: Call | None
    get_called: float = math.inf
    """This and `get_end` are infinitely late if no get is known."""
    get_end: float = math.inf


class _End(NamedTuple):
    """When the put or the get of an item has ended."""

    at: float
    item: int
    """The index of the item's `_PutAndGet`."""


class ItemOrder(NamedTuple):
    """The puts in the guessed order of their items, and the gets that took those items, in the same order."""

    puts: list[Call]
    gets: list[Call]


def order_of_items(calls: Sequence[Call], items: dict[int, object], received: dict[int, object]) -> ItemOrder:
    """Guesses the order of the items.

    `items` has the item of each put, and `received` that of each get, by the number of the call.
    """
    gets_by_item: defaultdict[object, deque[Call]] = defaultdict(deque)
    for call in calls:
        if call.number in received:
            gets_by_item[received[call.number]].append(call)
    # Only a put that succeeded has the value None; a put that raised has the name of its error.
    puts = [call for call in calls if call.number in items and call.is_settled and call.value is None]
    pairs = []
    for call in sorted(puts, key=lambda put: put.called):
        gets = gets_by_item[items[call.number]]
        if gets:
            get = gets.popleft()
            pairs.append(_PutAndGet(call, get, get.called, get.end))
        else:
            pairs.append(_PutAndGet(call, None))
    order = _sort(pairs)
    return ItemOrder([pair.put for pair in order], [pair.get for pair in order if pair.get is not None])


def _sort(pairs: list[_PutAndGet]) -> list[_PutAndGet]:
    """Returns `pairs`, which are sorted by the beginning of their puts, in a plausible order of their items.

    An item can be next unless another remaining item's put ended before its put began, or that item's get ended before
    its get began. Among such candidates, the item whose get ended first is chosen.
    """
    remaining = dict(enumerate(pairs))
    put_ends = [_End(pair.put.end, index) for index, pair in remaining.items()]
    get_ends = [_End(pair.get_end, index) for index, pair in remaining.items()]
    heapq.heapify(put_ends)
    heapq.heapify(get_ends)
    order = []
    while remaining:
        first_put_end = _earliest(put_ends, remaining)
        first_get_end = _earliest(get_ends, remaining)
        candidates = []
        for index, pair in islice(remaining.items(), WINDOW_MAX):
            if pair.put.called > first_put_end:
                break
            if pair.get_called <= first_get_end:
                candidates.append(_End(pair.get_end, index))
        chosen = next(iter(remaining))  # if no item fits, the one whose put began first
        if candidates:
            chosen = min(candidates).item
        order.append(remaining.pop(chosen))
    return order


def _earliest(heap: list[_End], remaining: dict[int, _PutAndGet]) -> float:
    """Returns the earliest end of a remaining item, and drops earlier ones from the heap."""
    while heap[0].item not in remaining:
        heapq.heappop(heap)
    return heap[0].at

# SPDX-License-Identifier: Apache-2.0
"""Guesses the order in which items went through a FIFO queue, from when each was put and taken.

Two overlapping puts do not show their order, and the gets that do may come much later. A search that guesses wrong at
the puts finds out only then, and must redo everything in between. So the guess considers both. It decides what is tried
first, never the verdict.
"""

from __future__ import annotations

import heapq
import math
from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from dthreading.testing.history.recorded import Call

__all__ = ["order_of_items"]

WINDOW_MAX = 64
"""How many candidates for the next item are considered. A history with more overlap cannot be searched anyway."""


class _PutAndGet(NamedTuple):
    put: Call
    get: Call | None
    get_called: float = math.inf
    """This and `get_end` are infinitely late if no get is known."""
    get_end: float = math.inf


class _End(NamedTuple):
    """When the put or the get of an item has ended."""

    at: float
    item: int


def order_of_items(calls: Sequence[Call], items: dict[int, Any], got: dict[int, Any]) -> tuple[list[Call], list[Call]]:
    """The puts in the guessed order of their items, and the gets that took those, in the same order."""
    takers: defaultdict[Any, deque[Call]] = defaultdict(deque)
    for call in calls:
        if call.number in got:
            takers[got[call.number]].append(call)
    puts = [call for call in calls if call.number in items and call.is_settled and call.value is None]
    passages = []
    for call in sorted(puts, key=lambda put: put.called):
        waiting = takers[items[call.number]]
        get = waiting.popleft() if waiting else None
        passages.append(_PutAndGet(call, None) if get is None else _PutAndGet(call, get, get.called, get.end))
    order = _sort(passages)
    return [pair.put for pair in order], [pair.get for pair in order if pair.get is not None]


def _sort(passages: list[_PutAndGet]) -> list[_PutAndGet]:
    """Repeatedly picks an item that no remaining one certainly precedes, at either its put or its get."""
    remaining = dict(enumerate(passages))
    first_put = [_End(pair.put.end, index) for index, pair in remaining.items()]
    first_got = [_End(pair.get_end, index) for index, pair in remaining.items()]
    heapq.heapify(first_put)
    heapq.heapify(first_got)
    order = []
    while remaining:
        while first_put[0].item not in remaining:
            heapq.heappop(first_put)
        while first_got[0].item not in remaining:
            heapq.heappop(first_got)
        chosen = best = None
        for looked, (index, pair) in enumerate(remaining.items()):
            if looked == WINDOW_MAX or pair.put.called > first_put[0].at:
                break
            if pair.get_called <= first_got[0].at and (best is None or pair.get_end < best):
                chosen, best = index, pair.get_end
        order.append(remaining.pop(next(iter(remaining)) if chosen is None else chosen))
    return order

# SPDX-License-Identifier: Apache-2.0
"""Direct access to the container in which a private asyncio queue stores its items.

asyncio can neither show the next items nor return one to the head of its queue. Both depend on the kind of queue, and
on whether a subclass stores its items in its own way.
"""

# ruff: noqa: SLF001 - the state of asyncio's queues is only in their private fields

import asyncio
import heapq
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from dthreading.asyncio._queue_interface import QueueInterface


def _push_if_comparable(heap: list[Any], item: Any) -> None:
    """Pushes an item onto the heap, or raises TypeError and changes nothing if it cannot be compared.

    `heappush` alone would leave the item in the heap when a comparison fails.
    """
    position = len(heap)
    try:
        while position:  # makes the comparisons of `heappush` in advance
            parent = (position - 1) // 2
            if not item < heap[parent]:
                break
            position = parent
    except Exception as error:  # it is the item's own `__lt__`; NumPy's arrays cause a ValueError
        raise TypeError from error
    # No signal handler runs between map() and this body, so Ctrl-C cannot make a successful push look failed.
    for _ in map(heapq.heappush, [heap], [item]):
        return


def _put_by_hook(queue: QueueInterface, item: object) -> None:
    """Inserts a delayed item through a subclass's `_put`.

    The caller of `put` has already returned, and cannot be given an error. So any error becomes a TypeError, for which
    `LocalBacklog._place` postpones the item instead of losing it.
    """
    try:
        queue._put(item)
    except Exception as error:
        raise TypeError from error


_INSERTERS: Final[dict[tuple[object, type], Callable[[Any, object], object]]] = {
    (asyncio.Queue._put, deque): deque.append,
    (asyncio.Queue._get, deque): deque.appendleft,
    (asyncio.LifoQueue._put, list): list.append,
    (asyncio.LifoQueue._get, list): list.append,
    (asyncio.PriorityQueue._put, list): _push_if_comparable,
    (asyncio.PriorityQueue._get, list): _push_if_comparable,
}
"""The function that inserts an item, by a method of asyncio and the type of the queue's storage.

For a `_put` it adds a new item as that method would. For a `_get` it returns an item to where that method took it.
"""


class _Storage(NamedTuple):
    """How one of asyncio's queues stores its items."""

    container: type
    in_order: Callable[[Any, int], Iterable[object]]
    """Given the container and a number, returns at least that many of the next items, in the order of delivery."""


_STORAGE_OF_KIND: Final = {
    "Queue": _Storage(deque, lambda items, _: items),
    "LifoQueue": _Storage(list, lambda items, _: reversed(items)),
    "PriorityQueue": _Storage(list, lambda items, n: heapq.nsmallest(n, items)),
}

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
from functools import partial
from typing import Any, Final, NamedTuple

from dthreading._client.queues.local_backlog import Unplaceable
from dthreading.asyncio._queue_interface import QueueInterface

__all__ = ["QueueStorage"]


class QueueStorage:
    """The container of one queue. It is looked up at each use, since a subclass may replace it."""

    def __init__(self, queue: QueueInterface) -> None:
        self._owner = queue

    @property
    def is_elsewhere(self) -> bool:
        """Whether a subclass keeps its items in another attribute than `_queue`, and so counts them itself."""
        return "_queue" not in vars(self._owner)

    @property
    def has_known_order(self) -> bool:
        """Whether the container has the type that `in_order` expects."""
        return isinstance(self._owner._queue, _LAYOUTS[self._owner._dthreading_kind].container)

    def in_order(self, max_items: int) -> Iterable[object]:
        """The items in the order of their delivery: at least the first `max_items`."""
        return _LAYOUTS[self._owner._dthreading_kind].in_order(self._owner._queue, max_items)

    def inserter(self, *, is_new: bool) -> Callable[[object], object] | None:
        """The function that adds a new item as `_put` would, or returns an item to where `_get` took it.

        None if a subclass has its own version of that method, or its own type of container.
        """
        cls = type(self._owner)
        items = self._owner._queue
        for layout in _LAYOUTS.values():  # by container and hook, which a subclass may take from another kind
            if type(items) is layout.container:
                if is_new and cls._put is layout.put_hook:
                    return partial(layout.add, items)
                if not is_new and cls._get is layout.get_hook:
                    return partial(layout.put_back, items)
        return None

    def tail(self, default: deque[object]) -> deque[object]:
        """The deque for items that must go behind all others: the container of a FIFO queue, and else `default`."""
        items = self._owner._queue
        if isinstance(items, deque):
            return items
        return default

    def put_by_hook(self, item: object) -> None:
        """Inserts a delayed item through a subclass's `_put`.

        Any error becomes `Unplaceable`, since the caller of `put` has already returned and the item must not be lost.
        """
        try:
            self._owner._put(item)
        except Exception as error:
            raise Unplaceable from error


def _push_if_comparable(heap: list[Any], item: Any) -> None:
    """Pushes an item onto the heap, or raises `Unplaceable` and changes nothing if it cannot be compared.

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
        raise Unplaceable from error
    # No signal handler runs between map() and this body, so Ctrl-C cannot make a successful push look failed.
    for _ in map(heapq.heappush, [heap], [item]):  # noqa: B912
        return


class _Layout(NamedTuple):
    """How one kind of asyncio's queues stores its items. The last three functions take the container first."""

    container: type
    put_hook: object
    get_hook: object
    add: Callable[[Any, object], object]
    put_back: Callable[[Any, object], object]
    in_order: Callable[[Any, int], Iterable[object]]


_LAYOUTS: Final = {
    "Queue": _Layout(
        deque,
        asyncio.Queue._put,
        asyncio.Queue._get,
        add=deque.append,
        put_back=deque.appendleft,
        in_order=lambda items, _: items,
    ),
    "LifoQueue": _Layout(
        list,
        asyncio.LifoQueue._put,
        asyncio.LifoQueue._get,
        add=list.append,
        put_back=list.append,
        in_order=lambda items, _: reversed(items),
    ),
    "PriorityQueue": _Layout(
        list,
        asyncio.PriorityQueue._put,
        asyncio.PriorityQueue._get,
        add=_push_if_comparable,
        put_back=_push_if_comparable,
        in_order=lambda items, n: heapq.nsmallest(n, items),
    ),
}

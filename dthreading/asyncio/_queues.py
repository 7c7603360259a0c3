# SPDX-License-Identifier: Apache-2.0
"""The public queue classes of `dthreading.asyncio`. The methods of shared ones are in `_queue_proxy`."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Any, TypeVar

from dthreading._client.naming import names
from dthreading.asyncio._shareable import DONE, Moved, Sent, Shareable

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.wire.values import Serializer

__all__ = ["LifoQueue", "PriorityQueue", "Queue"]

T = TypeVar("T")


class Queue(Shareable, asyncio.Queue[T]):
    """`asyncio.Queue` for all processes that use the group.

    Args:
        maxsize: at most so many items; 0 for no limit.
        name: as for `Lock`.
        private: as for `Lock`.
        redeliver: as for `dthreading.queue.Queue`.
        serializer: as for `dthreading.queue.Queue`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Queue"

    def __init__(
        self,
        maxsize: int = 0,
        *,
        name: str | None = None,
        private: bool = False,
        redeliver: bool | None = None,
        serializer: Serializer | None = None,
    ) -> None:
        if self._proxy_init(
            self._proxy_choose_name(name, private), maxsize, redeliver=redeliver, serializer=serializer
        ):
            super().__init__(maxsize)

    async def put(self, item: T) -> None:
        """Put an item in; wait while the queue is full."""
        try:
            await asyncio.Queue.put(self, item)
            return
        except (Moved, asyncio.QueueFull):
            if self._proxy_methods is None:
                raise
        await self._proxy_methods.put(self, item)

    async def get(self) -> T:
        """Remove and return the next item; wait while there is none."""
        try:
            return await asyncio.Queue.get(self)
        except (Moved, asyncio.QueueEmpty):
            if self._proxy_methods is None:
                raise
        item: T = await self._proxy_methods.get(self)
        return item

    async def join(self) -> None:
        """Wait until `task_done` was called for every item that was put."""
        try:
            await asyncio.Queue.join(self)
            return
        except Moved:
            pass
        await self._proxy_methods.join(self)

    def task_done(self) -> Sent:
        """Mark one fetched item as processed. Returns at once, and can be awaited."""
        asyncio.Queue.task_done(self)
        return DONE

    if sys.version_info >= (3, 13):

        def shutdown(self, immediate: bool = False) -> Sent:
            """Refuse further puts, and gets once the queue is empty. Returns at once, and can be awaited."""
            asyncio.Queue.shutdown(self, immediate)
            return DONE


class LifoQueue(Queue[T], asyncio.LifoQueue[T]):
    """Last in, first out."""

    __module__ = "dthreading.asyncio"
    _proxy_kind = "LifoQueue"


class PriorityQueue(Queue[T], asyncio.PriorityQueue[Any]):
    """The smallest first. `key`, and how a shared one compares, are as for `dthreading.queue.PriorityQueue`."""

    __module__ = "dthreading.asyncio"
    _proxy_kind = "PriorityQueue"

    def __init__(
        self,
        maxsize: int = 0,
        *,
        name: str | None = None,
        private: bool = False,
        redeliver: bool | None = None,
        serializer: Serializer | None = None,
        key: Callable[[T], Any] | None = None,
    ) -> None:
        named = self._proxy_choose_name(name, private)
        if named is None and key is not None:  # asyncio's has no `key`
            named = names.private_name("PriorityQueue")
        if self._proxy_init(named, maxsize, redeliver=redeliver, serializer=serializer, key=key):
            asyncio.Queue.__init__(self, maxsize)

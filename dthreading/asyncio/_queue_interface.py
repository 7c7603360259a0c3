# SPDX-License-Identifier: Apache-2.0
"""The members of a queue that `_queue_backlog` and `_queue_blocks` use.

Those modules cannot import the queue's class, because its module `_queues` imports them.
"""

import asyncio
from collections import deque
from typing import Any, ClassVar, Protocol

__all__ = ["QueueInterface"]


class QueueInterface(Protocol):
    """A Queue, LifoQueue or PriorityQueue of `dthreading.asyncio`."""

    _dthreading_kind: ClassVar[str]
    _dthreading_impl: Any

    async def put(self, item: object) -> object: ...
    async def get(self) -> object: ...
    def put_nowait(self, item: object) -> None: ...
    def get_nowait(self) -> object: ...
    def qsize(self) -> int: ...
    def empty(self) -> bool: ...
    def full(self) -> bool: ...
    def _dthreading_share(self) -> Any: ...

    # --- the internals of `asyncio.Queue`

    _queue: Any
    """A deque or a list, unless a subclass stores its items in its own way."""
    _getters: deque[asyncio.Future[None]]
    _unfinished_tasks: int
    _finished: asyncio.Event

    def _put(self, item: object) -> None: ...
    def _get(self) -> object: ...
    def _get_loop(self) -> asyncio.AbstractEventLoop: ...
    def _wakeup_next(self, waiters: deque[asyncio.Future[None]]) -> None: ...

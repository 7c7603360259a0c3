# SPDX-License-Identifier: Apache-2.0
"""The members of a queue that `_queue_backlog` and `_queue_blocks` use.

Those modules cannot import the queue's class, because its module `_queues` imports them.
"""

import asyncio
from collections import deque
from collections.abc import Coroutine
from typing import Any, Protocol

from dthreading._client.queues.batches import Progress
from dthreading._client.queues.items import QueueProxy, Timer
from dthreading._client.queues.tasks import Block
from dthreading.wire.kinds.labels import WireLabel

__all__ = ["QueueInterface"]


class QueueInterface(Protocol):
    """A Queue, LifoQueue or PriorityQueue of `dthreading.asyncio`."""

    _proxy_kind: str
    """The name of the kind: "Queue", "LifoQueue" or "PriorityQueue"."""
    _proxy_public: type | None
    """The class that the user instantiated; None while the queue is private."""
    _proxy_is_shared: bool

    async def put(self, item: object) -> object: ...
    async def get(self) -> object: ...
    def put_nowait(self, item: object) -> None: ...
    def get_nowait(self) -> object: ...
    def qsize(self) -> int: ...
    def empty(self) -> bool: ...
    def full(self) -> bool: ...
    def _proxy_end_block(self, block: Block, *, is_done: bool, needs_answer: bool) -> object: ...
    def _proxy_ensure_shared(self) -> None: ...

    # --- the internals of `asyncio.Queue`

    _queue: Any
    """A deque or a list, unless a subclass stores its items in its own way."""
    _getters: deque[asyncio.Future[None]]
    _unfinished_tasks: int
    _finished: asyncio.Event

    def _put(self, item: object) -> None: ...
    def _get(self) -> object: ...
    def _wakeup_next(self, waiters: deque[asyncio.Future[None]]) -> None: ...

    # --- while it is private

    _proxy_options: dict[str, Any]
    """The keyword arguments with which the queue would be shared."""
    _local_backlog: Any
    """The queue's `AsyncBacklog`, or None. Naming that class here would make an import cycle."""
    _local_getters: int
    """How many callers of `get_many`, `task` or `tasks` are waiting for their first item."""
    _local_is_shutdown: bool

    def _local_pop(self) -> object: ...
    def _local_finish(self, n: int) -> None: ...

    # --- once it is shared

    _proxy: QueueProxy
    """The proxy that threads would use for the same queue."""

    async def _proxy_put_many(
        self, items: list[object], timer: Timer, progress: Progress, delay_us: int, label: WireLabel | None
    ) -> None: ...
    def _proxy_take(self, max_items: int, timer: Timer, block: Block | None) -> Coroutine[None, None, list[object]]: ...

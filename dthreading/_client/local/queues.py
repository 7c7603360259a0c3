# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue and PriorityQueue while local: the standard library's, around three monitors over one lock.

A move has to send every item, so it serializes all of them first: if one fails, nothing has changed. Unfinished tasks
are taken in the group as well, since their `task_done` will go there.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import functools
import operator
import queue
from bisect import bisect, insort
from itertools import count
from typing import Any, ClassVar, Final

from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Monitor, Monitored, Moved, moved_to
from dthreading._client.primitives import queue_items
from dthreading._client.primitives.arguments import as_maxsize
from dthreading._client.session.calls import CHANGE, PUT_NOWAIT
from dthreading.errors import ShutDown
from dthreading.wire.values import encode_item

__all__ = ["FifoOrder", "LifoOrder", "MonitoredQueue", "SmallestFirst"]

TAKEN_MAX: Final = 100
"""The most unfinished tasks that move, at two calls each, if `task_done` was never called. Most programs never call it,
so every item that ever passed counts as unfinished. `join` blocks for ever either way.
"""

BLOCK_MAX: Final = 1000
"""The most items in one sorted block, which bounds the cost of an insertion."""


class FifoOrder(queue.Queue[Any]):
    """`queue.Queue` with monitors, and with `shutdown` on every version of Python."""

    def __init__(self, maxsize: int) -> None:
        super().__init__(maxsize)
        self.not_empty: Monitor = Monitor(self.mutex)
        self.not_full: Monitor = Monitor(self.mutex)
        self.all_tasks_done: Monitor = Monitor(self.mutex)
        self.is_shutdown = False
        self.has_done = False
        """`task_done` was called."""

    def priorities(self) -> list[Any]:
        """The priority of each item, in order."""
        return [None] * self._qsize()

    def shutdown(self, immediate: bool = False) -> None:
        """Closes the monitor of putters and, once the queue is empty, that of getters."""
        with self.all_tasks_done:
            self.is_shutdown = True
            while immediate and self._qsize():
                self._get()
                self.unfinished_tasks = max(0, self.unfinished_tasks - 1)
            if immediate:
                self.all_tasks_done.notify_all()
            self.not_full.close(ShutDown)
            if not self._qsize():
                self.not_empty.close(ShutDown)

    def _get(self) -> Any:
        item = super()._get()
        if self.is_shutdown and not self._qsize():
            self.not_empty.close(ShutDown)
        return item


class LifoOrder(FifoOrder, queue.LifoQueue[Any]):
    """The same, last in, first out."""


class InOrder(queue.Queue[Any]):
    """Smallest first. Items are put as (priority, item) and ordered as in the group: by priority alone, ties in arrival
    order.

    Not a heap, which may first compare two items during a `get` and raise there. Here `put` raises, and puts nothing.
    """

    def _init(self, maxsize: int) -> None:  # noqa: ARG002 - the standard library's
        # Invariant: no block is empty, and all together are in order.
        self.blocks: list[list[tuple[Any, int, Any]]] = []
        self.serials = count()
        self.length = 0

    def _qsize(self) -> int:
        return self.length

    def _put(self, item: tuple[Any, Any]) -> None:
        entry = (item[0], next(self.serials), item[1])
        index = max(0, bisect(self.blocks, entry, key=operator.itemgetter(0)) - 1)
        if not self.blocks:
            self.blocks.append([entry])
        else:
            insort(block := self.blocks[index], entry)
            if len(block) > BLOCK_MAX:
                self.blocks.insert(index + 1, block[BLOCK_MAX // 2 :])
                del block[BLOCK_MAX // 2 :]
        self.length += 1

    def _get(self) -> Any:
        _, _, item = self.blocks[0].pop(0)
        self.length -= 1
        if not self.blocks[0]:
            del self.blocks[0]
        return item

    @property
    def queue(self) -> list[Any]:
        """The items, in order."""
        return [item for block in self.blocks for _, _, item in block]


class SmallestFirst(FifoOrder, InOrder):
    """The same, by priority."""

    def priorities(self) -> list[Any]:
        return [priority for block in self.blocks for priority, _, _ in block]


class MonitoredQueue(Monitored):
    """The methods that private queues have in place of calls to the group."""

    _local_kind: ClassVar[type[FifoOrder]] = FifoOrder
    _serializer: Any
    _proxy_taken: Any

    def _local_begin(self, maxsize: int, _: bool) -> None:
        self._local_open(self._local_kind(maxsize))

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        try:
            self._local.put(item, block, timeout)
            return
        except Moved as moved:
            timeout = moved.left(timeout)
        moved_to(self).put(item, block, timeout)

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        try:
            return self._local.get(block, timeout)
        except Moved as moved:
            timeout = moved.left(timeout)
        return moved_to(self).get(block, timeout)

    def task_done(self) -> None:
        self._local.has_done = True
        try:
            self._local.task_done()
            return
        except Moved:
            pass
        moved_to(self).task_done()

    def join(self) -> None:
        try:
            self._local.join()
            return
        except Moved:
            pass
        moved_to(self).join()

    def shutdown(self, immediate: bool = False) -> None:
        try:
            self._local.shutdown(immediate)
            return
        except Moved:
            pass
        moved_to(self).shutdown(immediate)

    def _proxy_status(self) -> tuple[int, int, int, bool]:
        local = self._local
        try:
            with local.all_tasks_done:
                return local._qsize(), local.maxsize, local.unfinished_tasks, local.is_shutdown
        except Moved:
            pass
        state: tuple[int, int, int, bool] = moved_to(self)._proxy_status()
        return state

    def _qsize(self) -> int:
        return self._proxy_status()[0]

    def _proxy_peek(self, operation: str) -> Any:
        return self._qsize() if operation == "qsize" else super()._proxy_peek(operation)

    @property
    def maxsize(self) -> int:
        return self._proxy_status()[1]

    @maxsize.setter
    def maxsize(self, value: float) -> None:
        local = self._local
        try:
            with local.all_tasks_done:
                local.maxsize = as_maxsize(value)
                local.not_full.notify_all()
            return
        except Moved:
            pass
        moved_to(self).maxsize = value

    # --- the move

    def _local_monitors(self) -> tuple[Monitor, ...]:
        return self._local.all_tasks_done, self._local.not_empty, self._local.not_full

    def _local_arguments(self) -> tuple[Any, ...]:
        return self._local.maxsize, False

    def _local_is_new(self) -> bool:
        return not (self._local._qsize() or self._local.unfinished_tasks or self._local.is_shutdown)

    def _local_fill(self) -> None:
        local, shared, token = self._local, self._local_shared, runtime.thread_token()
        items = [encode_item(item, self._serializer) for item in local.queue]
        if 0 < local.maxsize <= len(items):
            self._proxy_call("set_maxsize", (0,), CHANGE)
        taken = local.unfinished_tasks - len(items)
        for _ in range(taken if local.has_done else min(taken, TAKEN_MAX)):
            self._proxy_call("put", (False, encode_item(None), None, token), PUT_NOWAIT)
            shared.get(self)
            self._proxy_taken.disown()
        ordered = zip(items, local.priorities(), strict=True)
        each = [(False, queue_items.send(self, item), priority, token) for item, priority in ordered]
        runtime.client().call_each(self._proxy_target, "put", each, PUT_NOWAIT)
        for _ in range(-taken):  # `task_done` was called for items still in the queue
            self._proxy_call("task_done", (token,), CHANGE)
        if 0 < local.maxsize <= len(items):
            self._proxy_call("set_maxsize", (local.maxsize,), CHANGE)
        if local.is_shutdown:
            shared.shutdown(self)

    def _local_inherited(self, why: object) -> None:
        """Makes the child's queue raise: the items stay with the parent, and an empty queue would hide that."""
        self._local = self._local_kind(0)
        told = functools.partial(TypeError, f"this queue stayed with the process that forked this one: {why}")
        for monitor in self._local_monitors():
            with monitor.lock:
                monitor.close(told)

# SPDX-License-Identifier: Apache-2.0
"""Batches and `async with task()` blocks of asyncio's queues, private or shared.

A private queue, and a subclass that overrides `put` or `get`, pass each item through those methods.
"""

# ruff: noqa: SLF001 - the state of asyncio's queues is only in their private fields

from __future__ import annotations

import asyncio
import contextlib
import heapq
from collections import deque
from typing import TYPE_CHECKING, Any

from dthreading._client.calls import event_loops
from dthreading._client.local.returns import Returns, Taken
from dthreading._client.primitives import queue_batches, queue_tasks
from dthreading._client.primitives.queue_items import Timer
from dthreading._client.primitives.queue_tasks import Block
from dthreading.asyncio.task_holds import task_token
from dthreading.errors import DThreadingError, ShutDown
from dthreading.wire.values import encode_item

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Coroutine, Iterable

__all__ = ["LocalBlocks", "TaskBlock", "get_many", "put_many"]


def _overrides(queue: Any, *names: str) -> bool:
    """Whether the queue's class is a subclass with one of these methods of its own."""
    cls = queue._proxy_public or type(queue)
    ours = next(base for base in cls.__mro__ if "_proxy_kind" in vars(base))
    return any(getattr(cls, name) is not getattr(ours, name) for name in names)


@contextlib.asynccontextmanager
async def _until(timer: Timer, late: type[Exception]) -> AsyncIterator[None]:
    """Raises `late` when the time is up."""
    timeout = asyncio.timeout(timer.left())
    try:
        async with timeout:
            yield
    except TimeoutError:
        if timeout.expired():
            raise late from None
        raise


async def put_many(queue: Any, items: Iterable[Any], waits: bool, seconds: float | None) -> None:
    """See `Queue.put_many`."""
    with queue_batches.Progress() as progress:
        timer, items = Timer.of(waits, seconds), list(items)
        if queue._proxy_methods is not None and not _overrides(queue, "put", "put_nowait"):
            await queue._proxy_put_many(items, timer, progress)
            return
        async with _until(timer, asyncio.QueueFull):
            for item in items:
                if timer.waits:
                    await queue.put(item)
                else:
                    queue.put_nowait(item)
                progress.put += 1


def get_many(
    queue: Any, most: int, waits: bool, timeout: float | None, block: Block | None = None
) -> Coroutine[Any, Any, list[Any]]:
    """See `Queue.get_many`. `block`: the block that takes the items. Else they are the calling task's, even if another
    task runs the coroutine, as under `wait_for`.
    """
    most, timer = queue_batches.as_count(most, "max_items", 1), Timer.of(waits, timeout)
    if queue._proxy_methods is None or _overrides(queue, "get", "get_nowait"):
        return _get_singly(queue, most, timer, block)
    steps: Coroutine[Any, Any, list[Any]] = queue._proxy_get_many(most, timer, block)
    return steps


async def _get_singly(queue: Any, most: int, timer: Timer, block: Block | None) -> list[Any]:
    if timer.waits and _overrides(queue, "get"):
        most = 1  # `get_nowait` would bypass it, and a second `get` might wait
    with queue_tasks.taking(block, queue), queue_batches.keeping_items() as items:
        queue._local_getters += 1
        try:
            async with _until(timer, asyncio.QueueEmpty):
                items.append(await queue.get() if timer.waits else queue.get_nowait())
        finally:
            queue._local_getters -= 1
        if queue._local_getters and queue._proxy_methods is None:  # leave them equal shares
            most = min(most, 1 + queue.qsize() // (1 + queue._local_getters))
        with contextlib.suppress(asyncio.QueueEmpty, getattr(asyncio, "QueueShutDown", ShutDown)):
            while len(items) < most:
                items.append(queue.get_nowait())
    return items


class TaskBlock:
    """The context manager of `tasks`, or without `most` that of `task`."""

    def __init__(self, queue: Any, most: int | None, waits: bool, timeout: float | None) -> None:
        self._queue = queue
        self._most = None if most is None else queue_batches.as_count(most, "max_items", 1)
        self._waits, self._timeout = waits, timeout
        self._block: Block | None = None

    async def __aenter__(self) -> Any:
        if self._block is not None:
            raise RuntimeError("the result of task() can be entered only once; call task() for each item")
        queue = self._queue
        self._block = block = Block(task_token())
        if queue._proxy_methods is None and queue._local_blocks is None:
            queue._local_blocks = LocalBlocks()
        try:
            items = await get_many(queue, self._most or 1, self._waits, self._timeout, block)
        except BaseException as error:
            await self.__aexit__(type(error))
            raise
        return items if self._most else items[0]

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        queue, block = self._queue, self._block
        assert block is not None
        if queue._proxy_methods is None:
            queue._local_blocks.end(queue, block, is_done=kind is None)
        elif not block.session or block.is_inherited:
            return
        elif kind is None:
            queue._proxy_end_block(block, is_done=True)
        else:
            with contextlib.suppress(DThreadingError):  # the session has ended, which has returned the items
                await event_loops.wait_at_exit(queue._proxy_end_block(block, is_done=False), kind)


def _can_push(heap: list[Any], item: Any) -> bool:
    """Tries the comparisons of `heappush`, which leaves the item in the heap if one of them raises."""
    position = len(heap)
    try:
        while position and item < heap[parent := (position - 1) // 2]:
            position = parent
    except Exception:  # noqa: BLE001 - it is the item's own `__lt__`; NumPy's arrays cause a ValueError
        return False
    return True


class LocalBlocks:
    """The open blocks of a private queue, and its items that have come back."""

    def __init__(self) -> None:
        self.blocks: dict[Block, list[Taken]] = {}
        self.postponed: deque[Any] = deque()
        """The tail of a PriorityQueue. These items come when its heap is empty."""
        self._returns = Returns()

    @property
    def count(self) -> int:
        """How many items the blocks have."""
        return sum(map(len, self.blocks.values()))

    def took(self, queue: Any, item: Any) -> None:
        """Called for each item that leaves the queue."""
        if (block := queue_tasks.taking_block(queue)) is not None:
            self.blocks.setdefault(block, []).extend(self._returns.take([item], are_last=queue.empty()))

    def check_task_done(self, queue: Any, n: int) -> None:
        """Raises if `task_done(n)` would count an item of a block."""
        others = queue._unfinished_tasks - self.count
        if others <= queue.qsize():
            queue_tasks.refuse_task_done(self.blocks, task_token())
        if n > others:
            raise ValueError("task_done() called too many times")

    def end(self, queue: Any, block: Block, *, is_done: bool) -> None:
        """Ends the tasks of a block, or puts its items back."""
        taken = self.blocks.pop(block, [])
        block.forget()  # a move may have failed after it had taken the block's items
        if is_done or queue._local_discards:
            for _ in range(min(len(taken), queue._unfinished_tasks)):
                asyncio.Queue.task_done(queue)
            return
        self._put_back(queue, *self._returns.give_back(taken))
        for _ in taken:
            queue._wakeup_next(queue._getters)

    def _put_back(self, queue: Any, head: list[Any], tail: list[Any]) -> None:
        if _overrides(queue, "_init", "_put", "_get"):
            for item in head + tail:
                queue._put(item)
        elif queue._proxy_kind == "Queue":
            queue._queue.extendleft(reversed(head))
            queue._queue.extend(tail)
        elif queue._proxy_kind == "LifoQueue":
            queue._queue.extend(reversed(head))
            queue._queue[:0] = reversed(tail)
        else:
            for item in head:
                if _can_push(queue._queue, item):
                    heapq.heappush(queue._queue, item)
                else:
                    tail.append(item)
            self.postponed.extend(tail)

    def move(self, proxy: Any) -> None:
        """Gives the open blocks their items in the group, where the queue is still empty and unbounded."""
        for block, taken in self.blocks.items():
            bodies = [encode_item(item, proxy._serializer) for item, _ in taken]
            queue_batches.move_block(proxy, block, bodies, [proxy._proxy_priority(item) for item, _ in taken])

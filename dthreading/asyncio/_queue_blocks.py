# SPDX-License-Identifier: Apache-2.0
"""Batches and `async with task()` blocks of asyncio's queues, private or shared.

A private queue, and a subclass that overrides `put` or `get`, pass each item through those methods.
"""

# ruff: noqa: SLF001 - the state of asyncio's queues is only in their private fields

from __future__ import annotations

import asyncio
import contextlib
import functools
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from types import FrameType
from typing import Any

from dthreading._client.calls import event_loops
from dthreading._client.primitives import queue_batches, queue_tasks
from dthreading._client.primitives.queue_context import CallContext
from dthreading._client.primitives.queue_delays import as_delay_us
from dthreading._client.primitives.queue_items import Timer
from dthreading._client.primitives.queue_tasks import Block
from dthreading.asyncio._blocks import CancelledByLoss
from dthreading.asyncio._queue_backlog import backlog_of
from dthreading.asyncio.task_holds import task_token
from dthreading.errors import DThreadingError, ShutDown

__all__ = ["AsyncTaskBlock", "backlog_of", "get_many", "put_each", "put_many"]


def _overrides(queue: Any, *names: str) -> bool:
    """Whether the queue's class is a subclass with one of these methods of its own."""
    cls = queue._proxy_public or type(queue)
    ours = next(base for base in cls.__mro__ if "_proxy_kind" in vars(base))
    return any(getattr(cls, name) is not getattr(ours, name) for name in names)


async def _in_time(timer: Timer, late: type[Exception], steps: Callable[[], Awaitable[None]]) -> None:
    """Awaits the steps, and raises `late` when the time is up."""
    timeout = asyncio.timeout(timer.left())
    try:
        async with timeout:
            await steps()
    except TimeoutError:
        if timeout.expired():
            raise late from None
        raise


async def put_each(queue: Any, put: Callable[[Any], Awaitable[None]], items: Iterable[Any], delay_us: int) -> None:
    """Awaits `put` for each item. The items that it puts into the queue have that delay."""
    context = CallContext(delay_us)
    try:
        if delay_us and queue._proxy_methods is None:
            backlog_of(queue)
        context.begin(queue)
        for item in items:
            await put(item)
    finally:
        context.queue = None


async def put_many(queue: Any, items: Iterable[Any], waits: bool, seconds: float | None, delay: float | None) -> None:
    """See `Queue.put_many`."""
    with queue_batches.Progress() as progress:
        timer, delay_us, items = Timer.of(waits, seconds), as_delay_us(delay), list(items)
        if queue._proxy_methods is not None and not _overrides(queue, "put", "put_nowait"):
            await queue._proxy_put_many(items, timer, progress, delay_us)
            return

        has_waited = False

        async def put(item: Any) -> None:
            nonlocal has_waited
            if not timer.waits:
                queue.put_nowait(item)
            else:
                if has_waited:
                    await asyncio.sleep(0)  # for the other putters that were woken
                has_waited = queue._proxy_methods is None and queue.full()
                await queue.put(item)
            progress.put += 1

        await _in_time(timer, asyncio.QueueFull, functools.partial(put_each, queue, put, items, delay_us))


def get_many(
    queue: Any, most: int, waits: bool, timeout: float | None, block: Block | None = None
) -> Coroutine[Any, Any, list[Any]]:
    """See `Queue.get_many`. `block`: the block that takes the items."""
    most, timer = queue_batches.as_item_count(most, "max_items", 1), Timer.of(waits, timeout)
    if queue._proxy_methods is None or _overrides(queue, "get", "get_nowait"):
        return _get_singly(queue, most, timer, block)
    steps: Coroutine[Any, Any, list[Any]] = queue._proxy_take(most, timer, block)
    return steps


async def _get_singly(queue: Any, most: int, timer: Timer, block: Block | None) -> list[Any]:
    items: list[Any] = []
    if queue._proxy_methods is None:
        backlog_of(queue)  # from now on each get asks it whether a block takes the item

    async def get_first() -> None:
        queue._local_getters += 1
        try:
            items.append(await queue.get() if timer.waits else queue.get_nowait())
        finally:
            queue._local_getters -= 1

    context = CallContext(block=block)
    try:
        context.begin(queue)
        await _in_time(timer, asyncio.QueueEmpty, get_first)
        if timer.waits and _overrides(queue, "get"):
            most = 1  # `get_nowait` would bypass it, and a second `get` might wait
        elif queue._proxy_methods is None:
            most = min(most, 1 + backlog_of(queue).rest_of_batch())
        with contextlib.suppress(asyncio.QueueEmpty, getattr(asyncio, "QueueShutDown", ShutDown)):
            while len(items) < most:
                items.append(queue.get_nowait())
    except BaseException as error:
        if queue._proxy_methods is None and not _overrides(queue, "get", "get_nowait", "_get"):
            backlog_of(queue).take_back(items if block is None else [])
        elif items:  # they have passed through the subclass, so they cannot go back
            vars(error)["items"] = items
        raise
    finally:
        context.queue = None
    return items


class _Cancellation(CancelledByLoss):
    """Cancels the task inside a block whose items have gone back."""

    __slots__ = ("_block",)

    def __init__(self, block: Block, frame: FrameType) -> None:
        super().__init__(frame)
        self._block = block

    @property
    def session(self) -> int:
        return self._block.session

    def holds(self) -> bool:
        return self._block.is_open


class AsyncTaskBlock(queue_tasks.BaseTaskBlock):
    """The result of a task's `task()` or `tasks()`."""

    async def __aenter__(self) -> Any:
        block = self._begin(task_token())
        try:
            items = await get_many(self._queue, self._most or 1, self._waits, self._timeout, block)
            self._cancellation = _Cancellation(block, sys._getframe())
            block.enter()
            self._cancellation.watch()
            return items if self._most else items[0]
        except BaseException as error:
            await _wait_quietly(self._end(type(error), error), type(error))
            raise

    @queue_tasks.guarded
    def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> Any:
        """Ends the block at once. After an error, the result waits until the group has the items back."""
        cancellation, block = self._cancellation, self._block
        cancellation.unwatch()
        raises_loss = cancellation.cancellations and cancellation.end_cancellation()
        try:
            sent = self._end(kind, error)
        finally:
            if cancellation.cancellations and block.owner == task_token():
                block.keep_fencing()
        if raises_loss and isinstance(error, asyncio.CancelledError):
            raise block.loss(self._queue._proxy)
        return _wait_quietly(sent, kind)


async def _wait_quietly(sent: Awaitable[None] | None, kind: type[BaseException] | None) -> None:
    with contextlib.suppress(DThreadingError):  # the session has ended, which has returned the items
        if sent is not None:
            await event_loops.wait_at_exit(sent, kind)

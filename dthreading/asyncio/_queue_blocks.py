# SPDX-License-Identifier: Apache-2.0
"""Batches and `async with task()` blocks of asyncio's queues, private or shared.

A private queue, and a subclass that overrides `put` or `get`, pass each item through those methods.
"""

# ruff: noqa: SLF001 - the state of asyncio's queues is only in their private fields

from __future__ import annotations

import asyncio
import contextlib
import functools
import heapq
import sys
from collections import deque
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import event_loops
from dthreading._client.local.queue_blocks import LocalBlocks
from dthreading._client.local.queue_delays import LocalDelays
from dthreading._client.primitives import queue_batches, queue_mending, queue_tasks
from dthreading._client.primitives.queue_delays import Delay, as_delay_us, as_retry_delays
from dthreading._client.primitives.queue_items import Timer
from dthreading.asyncio._blocks import CancelledByLoss
from dthreading.asyncio.task_holds import task_token
from dthreading.errors import DThreadingError, ShutDown
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterable
    from types import FrameType

    from dthreading._client.primitives.queue_tasks import Block

__all__ = ["AsyncLocalBlocks", "AsyncTaskBlock", "get_many", "mend", "peek", "put_later", "put_many"]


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


async def put_later(queue: Any, steps: Callable[[], Awaitable[None]], delay_us: int) -> None:
    """Awaits the steps, whose puts into the queue have that delay."""
    delay = Delay()
    try:
        if delay_us and queue._local_blocks is None:
            queue._local_blocks = AsyncLocalBlocks()
        delay.begin(queue, delay_us)
        await steps()
    finally:
        delay.queue = None


async def put_many(queue: Any, items: Iterable[Any], waits: bool, seconds: float | None, delay: float | None) -> None:
    """See `Queue.put_many`."""
    with queue_batches.Progress() as progress:
        timer, delay_us, items = Timer.of(waits, seconds), as_delay_us(delay), list(items)
        if queue._proxy_methods is not None and not _overrides(queue, "put", "put_nowait"):
            await queue._proxy_put_many(items, timer, progress, delay_us)
            return

        async def put_each() -> None:
            for item in items:
                if timer.waits:
                    await queue.put(item)
                else:
                    queue.put_nowait(item)
                progress.put += 1

        await _in_time(timer, asyncio.QueueFull, functools.partial(put_later, queue, put_each, delay_us))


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
    local = queue._local_blocks = queue._local_blocks or AsyncLocalBlocks()

    async def get_first() -> None:
        local.getters += 1
        try:
            items.append(await queue.get() if timer.waits else queue.get_nowait())
        finally:
            local.getters -= 1

    try:
        with queue_tasks.TakingFor(block, queue):
            await _in_time(timer, asyncio.QueueEmpty, get_first)
            if timer.waits and _overrides(queue, "get"):
                most = 1  # `get_nowait` would bypass it, and a second `get` might wait
            elif queue._proxy_methods is None:
                most = min(most, 1 + local.rest_of_batch(queue))
            with contextlib.suppress(asyncio.QueueEmpty, getattr(asyncio, "QueueShutDown", ShutDown)):
                while len(items) < most:
                    items.append(queue.get_nowait())
    except BaseException as error:
        if queue._proxy_methods is None and not _overrides(queue, "get", "get_nowait", "_get"):
            local.put_back_into(queue, items if block is None else [])
        elif items:  # they have passed through the subclass, so they cannot go back
            vars(error)["items"] = items
        raise
    return items


async def peek(queue: Any, n: int) -> Any:
    """See `Queue.peek`."""
    if queue._proxy_methods is not None:
        return await mend(queue, "peek", n)
    return (queue._local_blocks or AsyncLocalBlocks()).peek(queue, min(queue_mending.as_most(n), BATCH_ITEMS_MAX))


async def mend(queue: Any, name: str, n: int | None) -> Any:
    """The result of that function of `queue_mending`. None for a private queue, which has no failed items."""
    most = queue_mending.as_most(n)
    return None if queue._proxy_methods is None else await queue._proxy_mend(getattr(queue_mending, name), most)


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


def _push(heap: list[Any], item: Any) -> None:
    """`heappush`, which would leave the item in the heap if a comparison raised. This raises TypeError instead."""
    position = len(heap)
    try:
        while position and item < heap[parent := (position - 1) // 2]:
            position = parent
    except Exception as error:  # it is the item's own `__lt__`; NumPy's arrays cause a ValueError
        raise TypeError from error
    for _ in map(heapq.heappush, [heap], [item]):  # no interrupt comes after it
        return


_TO_HEAD: Final[dict[tuple[Any, type], Callable[[Any, Any], object]]] = {
    (asyncio.Queue._get, deque): deque.appendleft,
    (asyncio.LifoQueue._get, list): list.append,
    (asyncio.PriorityQueue._get, list): _push,
}
"""How an item goes back to the head, by the queue's `_get` and the type of its storage."""


class AsyncLocalBlocks(LocalBlocks):
    """The open blocks of a private queue, and those of its items that have come back and are not in its storage."""

    def __init__(self) -> None:
        super().__init__(task_token)
        self.head: deque[Any] = deque()
        """The head of a subclass that stores items in its own way. They do not pass through its methods again."""
        self.postponed: deque[Any] = deque()
        """The tail of a queue that is not FIFO: these items come when there are no others."""
        self.getters = 0
        """How many tasks wait for the first item of a batch or a block."""
        self.delayed = LocalDelays()
        self._timer: tuple[asyncio.AbstractEventLoop, asyncio.TimerHandle] | None = None
        self._took_postponed = False
        self._gone: list[Any] = []

    def take(self, queue: Any) -> Any:
        """Removes the next item from a queue that is not empty."""
        self.forget(self._gone)  # not at once, since an interrupt would then lose the item
        self._gone, block = [], queue_tasks.taking_block(queue)
        taken = self.open.setdefault(block, []) if block is not None else self._gone if self.returns else []
        self._took_postponed = 0 < len(self.postponed) == queue.qsize()
        if source := self.postponed if self._took_postponed else self.head:
            item = source[0]
            del source[0]
        else:
            item = queue._local_pop()
        taken += (item,)
        return item

    def rest_of_batch(self, queue: Any) -> int:
        """How many items may follow the one just taken: no postponed one among others, and a share for each getter."""
        size: int = queue.qsize()
        postponed = len(self.postponed)
        return min(postponed if self._took_postponed else size - postponed, size // (1 + self.getters))

    def end(self, queue: Any, block: Block, *, is_done: bool) -> None:
        """Ends the tasks of a block, or puts its items back."""
        taken = self.open.get(block, [])
        block.forget()  # a move may have failed after it had taken the block's items
        if is_done or queue._local_discards:
            self.forget(taken)
            queue._local_finish(len(taken))
            taken.clear()
        else:
            self.count_returns(taken)
            options = queue._proxy_arguments[1]
            delays = as_retry_delays(options["retry_delay"], options["retry_delay_max"])
            self.delayed.add_retries(taken, self.returns_of, delays, functools.partial(self._set_timer, queue))
            self.put_back_into(queue, taken)
        self.open.pop(block, None)
        self.wake_after_shutdown(queue)

    def wake_after_shutdown(self, queue: Any) -> None:
        """Lets the getters of a queue that is shut down look again whether an item is still to come."""
        while queue._local_is_shutdown and queue._getters:
            queue._wakeup_next(queue._getters)

    def expects_items(self, queue: Any) -> bool:
        """Whether an item may still come to a queue that is shut down."""
        has_items = queue_tasks.taking_block(queue) in self.open  # a subclass may get twice for a block
        return bool(self.delayed) or (not (has_items or queue._local_discards) and self.may_return())

    def peek(self, queue: Any, most: int) -> list[Any]:
        """The next items."""
        if self.delayed:
            self.watch(queue)
        kind, stored = queue._proxy_kind, queue._queue
        if not isinstance(stored, deque if kind == "Queue" else list):
            raise TypeError(f"{type(queue).__qualname__} stores its items in its own way, so it needs its own peek()")
        in_order = (
            stored if kind == "Queue" else reversed(stored) if kind == "LifoQueue" else heapq.nsmallest(most, stored)
        )
        return list(islice(chain(self.head, in_order, self.postponed), most))

    def put_back_into(self, queue: Any, items: list[Any]) -> None:
        """Moves the items from the list to the queue."""
        for _ in items:
            queue._wakeup_next(queue._getters)
        if "_queue" not in vars(queue):  # the subclass counts its items itself, so there is no other way in
            while items:
                queue._put(items[0])
                del items[0]
        elif (to_head := _TO_HEAD.get((type(queue)._get, type(queue._queue)))) is None:
            self.put_back(items, self.head.appendleft, self.postponed)
        else:
            tail = queue._queue if isinstance(queue._queue, deque) else self.postponed
            self.put_back(items, functools.partial(to_head, queue._queue), tail)

    # --- delayed items

    def delay(self, queue: Any, item: Any, delay_us: int) -> None:
        """The `put_nowait` of an item with a delay."""
        if queue.full():
            raise asyncio.QueueFull
        row = self.delayed.row(item, delay_us, functools.partial(self._set_timer, queue))
        try:
            for _ in map(heapq.heappush, [self.delayed], [row]):
                queue._unfinished_tasks += 1
        finally:
            if queue._unfinished_tasks:
                queue._finished.clear()

    def watch(self, queue: Any) -> None:
        """Releases what is due, and gives the running loop the timer: the one that put the items may have ended."""
        if self._timer is None or self._timer[0] is not asyncio._get_running_loop() or self.delayed.is_due:
            self._release(queue)

    def _set_timer(self, queue: Any, seconds: float = 0) -> None:
        former, self._timer = self._timer, None
        if (loop := asyncio._get_running_loop()) is not None:
            self._timer = loop, loop.call_later(seconds, self._release, queue)
        if former is not None:
            former[1].cancel()

    def _release(self, queue: Any) -> None:
        if queue._proxy_methods is not None:  # they have moved to the group
            self.delayed.clear()
        try:
            self.delayed.release(functools.partial(self._place, queue))
        finally:
            if (seconds := self.delayed.shorten(None)) is not None:
                self._set_timer(queue, seconds)
        self.wake_after_shutdown(queue)

    def _place(self, queue: Any, items: list[Any], is_retry: bool) -> None:
        """Moves an item that is due from the list to the queue. If a subclass's `_put` raises, it goes to the tail."""
        if is_retry:
            self.put_back_into(queue, items)
            return
        queue._wakeup_next(queue._getters)
        put = type(queue)._put
        if put is asyncio.PriorityQueue._put:
            add = functools.partial(_push, queue._queue)
        else:
            add = queue._queue.append if put in {asyncio.Queue._put, asyncio.LifoQueue._put} else queue._put
        with contextlib.suppress(Exception):
            self.put_back(items, add, self.postponed)
        self.postponed += items
        items.clear()

    async def get_after_shutdown(self, queue: Any) -> Any:
        """The `get` of a queue that is shut down, which asyncio would end although an item is still to come."""
        while queue._proxy_methods is None and queue.empty() and self.expects_items(queue):
            queue._getters.append(getter := asyncio.get_running_loop().create_future())
            try:
                await getter
            except asyncio.CancelledError:
                queue._wakeup_next(queue._getters)
                raise
        return queue.get_nowait()

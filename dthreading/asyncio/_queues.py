# SPDX-License-Identifier: Apache-2.0
"""The public queue classes of `dthreading.asyncio`. The methods of shared ones are in `_queue_proxy`."""

# ruff: noqa: PLC0415, SLF001 - the client is imported lazily; proxies know each other

from __future__ import annotations

import asyncio
import heapq
import operator
import sys
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dthreading._client.naming import names
from dthreading._client.primitives.added_methods import prefer_other_bases
from dthreading._client.primitives.arguments import as_maxsize
from dthreading._client.primitives.defaults import NONE, ZERO, plain
from dthreading._client.primitives.queue_context import context_of
from dthreading._client.primitives.queue_delays import as_delay_us, as_retry_delays
from dthreading._client.process.coroutines import coroutine_function
from dthreading._system.modules.lazy_import import loading
from dthreading.asyncio._shareable import DONE, MovedWhileWaiting, Sent, Shareable
from dthreading.errors import ShutDown

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable
    from contextlib import AbstractAsyncContextManager

    from dthreading._client.primitives.queue_tasks import Block
    from dthreading.asyncio._queue_backlog import AsyncBacklog
    from dthreading.wire.values import Serializer

__all__ = ["LifoQueue", "PriorityQueue", "Queue"]

T = TypeVar("T")

_SHUT_DOWN: Final[type[Exception]] = getattr(asyncio, "QueueShutDown", ShutDown)

_FIFO_GET, _LIFO_GET, _HEAP_GET = asyncio.Queue._get, asyncio.LifoQueue._get, asyncio.PriorityQueue._get


def _blocks() -> Any:
    """The module of batches and blocks, which imports the client."""
    with loading():
        from dthreading.asyncio import _queue_blocks
    return _queue_blocks


def _options(redeliver: Any, deliveries: Any, first: Any, most: Any) -> dict[str, Any]:
    """These arguments by name, for the proxy. The delays are checked, since a private queue uses them itself."""
    if first is not NONE or most is not NONE:
        as_retry_delays(first, most)
    return {"redeliver": redeliver, "max_deliveries": deliveries, "retry_delay": first, "retry_delay_max": most}


class _FailedAttribute:
    """The queue of the items that have used up `max_deliveries`. A subclass may assign its own `failed`."""

    def __get__(self, queue: Queue[T] | None, owner: type | None = None) -> Any:
        if queue is None:
            return self
        proxy = None if queue._proxy_methods is None else queue._proxy.failed
        if queue._proxy_failed is None or getattr(queue._proxy_failed, "_proxy", None) is not proxy:
            queue._proxy_failed = Queue(private=True)
            if proxy is not None:
                with loading():
                    from dthreading.asyncio import async_proxies
                async_proxies.become(queue._proxy_failed, proxy)
        return queue._proxy_failed


class Queue(Shareable, asyncio.Queue[T]):
    """`asyncio.Queue` for all processes that use the group.

    Args:
        maxsize: the largest number of items that it holds, or 0 for no limit.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.
        redeliver: as for `dthreading.queue.Queue`.
        max_deliveries: as for `dthreading.queue.Queue`.
        retry_delay: as for `dthreading.queue.Queue`.
        retry_delay_max: as for `dthreading.queue.Queue`.
        serializer: as for `dthreading.queue.Queue`.

    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "Queue"

    failed: Queue[T] = _FailedAttribute()  # type: ignore[assignment]
    """The items that have used up their `max_deliveries`: a `Queue` whose name is this one's with ".failed" added."""
    _proxy_failed: Queue[T] | None = None

    # While private:
    _local_backlog: AsyncBacklog | None = None
    """Made by the first batch, block or delay."""
    _local_getters = 0
    """How many tasks wait for the first item of a batch or a block."""
    _local_is_shutdown = False
    _maxsize: int
    _unfinished_tasks: int
    _queue: Any = ()
    """It stays so if a subclass stores its items elsewhere."""
    _getters: Any
    _putters: Any
    _finished: asyncio.Event
    _wakeup_next: Callable[[Any], None]

    def __init_subclass__(cls, **keywords: Any) -> None:
        super().__init_subclass__(**keywords)
        prefer_other_bases(cls, Queue)

    def __init__(
        self,
        maxsize: int = ZERO,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        redeliver: bool | None = None,
        max_deliveries: int | None = NONE,
        retry_delay: float | None = NONE,
        retry_delay_max: float | None = NONE,
        serializer: Serializer | None = None,
    ) -> None:
        named = self._proxy_choose_name(name, private, temporary)
        if named is None and plain(max_deliveries) is not None:  # the group counts the deliveries
            named = names.private_name(self._proxy_kind)
        options = _options(redeliver, max_deliveries, retry_delay, retry_delay_max)
        if self._proxy_init(named, maxsize, **options, serializer=serializer):
            super().__init__(plain(maxsize))

    if TYPE_CHECKING:
        # Type checkers see these signatures, so that a subclass may override the methods without `delay`.
        async def put(self, item: T, *_: Any, **delay: Any) -> None: ...
        async def put_many(
            self,
            items: Iterable[T],
            block: bool = True,
            timeout: float | None = None,  # noqa: ASYNC109
            *_: Any,
            **delay: Any,
        ) -> None: ...

    async def put(self, item: T, *, delay: float | None = None) -> None:  # type: ignore[no-redef]
        """Put `item` into the queue; wait while the queue is full. `delay` is as for `dthreading.queue.Queue.put`."""
        try:
            if delay is not None:
                await _blocks().put_each(self, partial(asyncio.Queue.put, self), [item], as_delay_us(delay))
            elif self.full():
                await asyncio.Queue.put(self, item)
            else:
                self.put_nowait(item)
            return
        except (MovedWhileWaiting, asyncio.QueueFull):
            if self._proxy_methods is None:
                raise
        await self._proxy_methods.put(self, item, delay=delay)

    async def get(self) -> T:
        """Remove and return the next item; wait while there is none."""
        if self._local_backlog is not None:
            self._local_backlog.watch()
        item: T
        try:
            try:
                return await asyncio.Queue.get(self) if self.empty() else self.get_nowait()
            except _SHUT_DOWN:
                if self._local_backlog is None:
                    raise
            item = await self._local_backlog.get_after_shutdown()
            return item
        except (MovedWhileWaiting, asyncio.QueueEmpty):
            if self._proxy_methods is None:
                raise
        item = await self._proxy_methods.get(self)
        return item

    async def join(self) -> None:
        """Wait until `task_done` was called for every item that was put."""
        try:
            await asyncio.Queue.join(self)
            return
        except MovedWhileWaiting:
            pass
        await self._proxy_methods.join(self)

    def put_nowait(self, item: T) -> None:
        """Put `item` into the queue; raise QueueFull if there is no room."""
        if self._local_is_shutdown:
            raise _SHUT_DOWN
        if self._local_backlog is not None and (delay_us := context_of(self).delay_us):
            self._local_backlog.delay(item, delay_us)
            return
        size, unfinished = len(self._queue), self._unfinished_tasks
        try:
            super().put_nowait(item)
        except BaseException:
            if len(self._queue) > size:  # it was interrupted with the item in the queue
                self._unfinished_tasks = unfinished + 1
                self._finished.clear()
                self._wakeup_next(self._getters)
            raise

    def get_nowait(self) -> T:
        """Remove and return the next item; raise QueueEmpty if there is none."""
        if (backlog := self._local_backlog) is not None:
            backlog.watch()
        if self.empty():
            has_ended = self._local_is_shutdown and not (backlog and backlog.expects_items())
            raise _SHUT_DOWN if has_ended else asyncio.QueueEmpty
        if self._putters:
            self._wakeup_next(self._putters)  # first, so that no interrupt comes after the item is taken
        item: T = self._local_pop() if backlog is None else backlog.take()
        return item

    def _local_pop(self) -> Any:
        """As `_get`. Those of asyncio could be interrupted after they have removed the item, so they are not called."""
        get = type(self)._get
        if get is _FIFO_GET or get is _LIFO_GET:
            end = 0 if get is _FIFO_GET else -1
            item = self._queue[end]
            del self._queue[end]
            return item
        if get is _HEAP_GET:
            for item in map(heapq.heappop, (self._queue,)):
                return item
        return self._get()

    def qsize(self) -> int:
        """The number of items at this moment, without the delayed ones."""
        if (backlog := self._local_backlog) is None:
            return len(self._queue)
        backlog.resume()
        return len(self._queue) + len(backlog.head) + len(backlog.postponed)

    def empty(self) -> bool:
        """Whether it has no items at this moment."""
        if (backlog := self._local_backlog) is None:
            return not self._queue
        backlog.resume()
        return not (self._queue or backlog.head or backlog.postponed)

    def full(self) -> bool:
        """Whether it has `maxsize` items or more at this moment, with the delayed ones."""
        return 0 < self._maxsize <= self.qsize() + (len(backlog.delayed) if (backlog := self._local_backlog) else 0)

    async def put_many(  # type: ignore[no-redef]
        self,
        items: Iterable[T],
        block: bool = True,
        timeout: float | None = None,  # noqa: ASYNC109
        *,
        delay: float | None = None,
    ) -> None:
        """Put `items` in order, perhaps with a `delay`, as `dthreading.queue.Queue.put_many` does.

        If it is cancelled, the items that were put until then stay in the queue.

        Raises:
            QueueFull: there was no room, and `block` is false or `timeout` seconds have passed. The error's `put` says
                how many items were put.

        """
        await _blocks().put_many(self, items, block, timeout, delay)

    @coroutine_function
    def get_many(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> Coroutine[Any, Any, list[T]]:
        """Wait for one item, and return it with those that follow it now, `max_items` at most.

        Raises:
            QueueEmpty: there was none, and `block` is false or `timeout` has passed.

        """
        steps: Coroutine[Any, Any, list[T]] = _blocks().get_many(self, max_items, block, timeout)
        return steps

    def task(self, block: bool = True, timeout: float | None = None) -> AbstractAsyncContextManager[T]:
        """Take one item for an `async with` block, and mark exactly that item as done when the block ends.

        If the block raises or is cancelled, or the process dies, the item goes back to the queue.

        Raises:
            QueueEmpty: on entry; there was no item, and `block` is false or `timeout` has passed.
            LockLost: the session has ended, which has cancelled the block. The item will be delivered again.

        """
        manager: AbstractAsyncContextManager[T] = _blocks().AsyncTaskBlock(self, None, block, timeout)
        return manager

    def tasks(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> AbstractAsyncContextManager[list[T]]:
        """Take a list of items for an `async with` block, as `task` takes one. All of them are done, or all go back.

        `max_items`, `block` and `timeout` are as for `get_many`.
        """
        most = operator.index(max_items)
        manager: AbstractAsyncContextManager[list[T]] = _blocks().AsyncTaskBlock(self, most, block, timeout)
        return manager

    def task_done(self, n: int = 1) -> Sent:
        """Mark `n` fetched items as processed. Returns at once, and can be awaited.

        Raises:
            ValueError: it was called more often than items were put, or inside `async with task()`.

        """
        if n != 1 and operator.index(n) < 0:
            raise ValueError(f"'n' must be at least 0, not {n}")
        if n and self._local_backlog is not None:
            self._local_backlog.check_task_done(n, self._unfinished_tasks, self.qsize(), self._local_backlog.caller())
        if n > self._unfinished_tasks:
            raise ValueError("task_done() called too many times")
        self._local_finish(n)
        return DONE

    def _local_finish(self, n: int) -> None:
        if n >= self._unfinished_tasks:
            self._finished.set()
            n = self._unfinished_tasks
        self._unfinished_tasks -= n

    def _proxy_end_block(self, block: Block, *, is_done: bool, waits: bool) -> None:  # noqa: ARG002 - for shared queues
        if self._local_backlog is not None:
            self._local_backlog.end_block(block, is_done=is_done)

    async def peek(self, n: int = 1) -> list[T]:
        """The next `n` items, without taking them, as for `dthreading.queue.Queue.peek`."""
        items: list[T] = await self._local_mend("peek", n, lambda most: _blocks().backlog_of(self).peek(most))
        return items

    async def peek_failed(self, n: int = 1) -> list[Any]:
        """The first `n` failed items and their reasons, as for `dthreading.queue.Queue.peek_failed`."""
        items: list[Any] = await _FailedAttribute().__get__(self)._local_mend("peek_failed", n, lambda _: [])
        return items

    async def clear(self) -> int:
        """Discard the waiting and the delayed items, and return how many. Workers keep theirs, and go on."""
        if self._proxy_methods is not None:
            return int(await self._proxy_methods._proxy_clear(self))
        return self._local_reset(discards=True)

    async def retry_failed(self, n: int | None = None) -> int:
        """Move the first `n` failed items back, as `dthreading.queue.Queue.retry_failed` does. Return how many."""
        if self._proxy_methods is None and self._local_is_shutdown:
            raise _SHUT_DOWN
        return int(await self._local_mend("retry_failed", n, lambda _: 0))

    async def _local_mend(self, name: str, n: int | None, local: Callable[[int], Any]) -> Any:
        """The result of that function of `queue_mending`, or for a private queue that of `local`."""
        with loading():
            from dthreading._client.primitives import queue_mending
        most = queue_mending.as_most(n)
        if self._proxy_methods is None:
            return local(most)
        return await self._proxy_methods._proxy_mend(self, getattr(queue_mending, name), most)

    def resize(self, maxsize: int) -> Sent:
        """Set `maxsize`, as `dthreading.queue.Queue.resize` does. The result can be awaited."""
        self._maxsize = as_maxsize(maxsize)
        _, options = self._proxy_arguments
        self._proxy_arguments = (self._maxsize,), options
        putters = self._putters
        for _ in range(self._maxsize - self.qsize() if self._maxsize > 0 else len(putters)):
            if not putters:
                break
            self._wakeup_next(putters)
        return DONE

    def shutdown(self, immediate: bool = False) -> Sent:
        """Refuse further puts, and gets once the queue is empty. Returns at once, and can be awaited.

        `immediate` also drops the items. Before Python 3.13 the refused calls raise `dthreading.queue.ShutDown`.
        """
        self._local_is_shutdown = True
        if sys.version_info >= (3, 13):
            self._is_shutdown = True
        if immediate and self._local_backlog is not None:
            self._local_backlog.discards = True
        self._local_reset(discards=bool(immediate))
        return DONE

    def _local_reset(self, *, discards: bool) -> int:
        """Discards the items if so asked, and has all waiters look again. Returns how many were discarded."""
        count = 0
        if discards and self._local_backlog is not None:
            self._local_finish(count := len(self._local_backlog.delayed))
            self._local_backlog.delayed.clear()
        while discards and not self.empty():
            Queue.get_nowait(self)
            self._local_finish(1)
            count += 1
        for waiters in (self._getters, self._putters):
            while waiters:
                self._wakeup_next(waiters)
        return count

    if sys.version_info < (3, 13):

        def _get_loop(self) -> Any:
            """Called by asyncio's `put` and `get` each time before they wait."""
            if self._local_is_shutdown:
                raise _SHUT_DOWN
            return super()._get_loop()


class LifoQueue(Queue[T], asyncio.LifoQueue[T]):
    """A `Queue` that hands out the newest item first.

    `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`, `retry_delay_max` and
    `serializer` are as for `Queue`.
    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "LifoQueue"


class PriorityQueue(Queue[T], asyncio.PriorityQueue[Any]):
    """A `Queue` that hands out the smallest item first.

    `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`, `retry_delay_max` and
    `serializer` are as for `Queue`. `key`, and the way in which a shared queue compares items, are as for
    `dthreading.queue.PriorityQueue`.
    """

    __module__ = "dthreading.asyncio"
    _proxy_kind = "PriorityQueue"

    def __init__(
        self,
        maxsize: int = ZERO,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        redeliver: bool | None = None,
        max_deliveries: int | None = NONE,
        retry_delay: float | None = NONE,
        retry_delay_max: float | None = NONE,
        serializer: Serializer | None = None,
        key: Callable[[T], Any] | None = None,
    ) -> None:
        named = self._proxy_choose_name(name, private, temporary)
        if named is None and (key is not None or plain(max_deliveries) is not None):  # asyncio's has neither
            named = names.private_name("PriorityQueue")
        options = _options(redeliver, max_deliveries, retry_delay, retry_delay_max)
        if self._proxy_init(named, maxsize, **options, serializer=serializer, key=key):
            asyncio.Queue.__init__(self, plain(maxsize))

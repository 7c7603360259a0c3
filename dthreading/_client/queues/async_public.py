# SPDX-License-Identifier: Apache-2.0
"""The public queue classes of `dthreading.asyncio`.

Each method has two branches. A private queue works on top of asyncio's own: `queues.async_private` says where its state
is. A shared one passes the call to its `AsyncSharedQueue`, which is in `queues.async_shared`.

A private queue may move to the group during a call. The call then gets `MovedWhileWaiting`, or the `QueueFull` or
`QueueEmpty` of the shared queue, and is repeated there.

A private queue gets a *backlog* (`AsyncBacklog`, in `queues.async_tasks`) when it first needs more than asyncio's queue
can do, such as a delay or a `task()` block. Until then, `impl.backlog` is None. `load_blocks` returns that module.

A subclass may override `put` or `get` without our extra parameters. So a delay, a label or a `task()` block reaches the
methods here in a context variable, which `context_of` reads (see `queues.subclass_context`).
"""

# ruff: noqa: PLC0415 - the client is imported lazily

import asyncio
import operator
from functools import partial
from inspect import markcoroutinefunction
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Never, TypeVar
from uuid import UUID
lazy from collections import deque
lazy from collections.abc import Callable, Coroutine, Iterable
lazy from contextlib import AbstractAsyncContextManager

from dthreading._client.handles.arguments import NONE, ZERO, as_maxsize, plain
from dthreading._client.handles.async_handle import Shareable, implement, make_shared, share_as
from dthreading._client.handles.async_results import DONE, MovedWhileWaiting, PendingResult
from dthreading._client.handles.durations import Duration
from dthreading._client.handles.handle import Overridable, choose_name, handle_for
from dthreading._client.naming import names
from dthreading._client.queues.arguments import as_delay_us, as_keep_results, as_retry_delays, encode_name, label_of
from dthreading._client.queues.async_private import AsyncLocalQueue, get_locally, load_blocks
from dthreading._client.queues.subclass_context import context_of
from dthreading._system.modules.lazy_import import loading
lazy from dthreading._client.queues.async_tasks import AsyncBacklog
lazy from dthreading._client.queues.inspection import FailedItem, ItemState
lazy from dthreading._client.queues.jobs import JobStatus
lazy from dthreading.wire.values import Serializer

T = TypeVar("T")
"""Not a type parameter, which would add `Generic` to the bases, and which `typing.get_type_hints` could not find."""


type _Label = tuple[str | int | UUID | None, bool, str | int | UUID | None, int | None]
"""The arguments `id`, `replace`, `lane` and `lane_limit` of a put."""


def _delivery_options(
    redeliver: bool | None,
    max_deliveries: int | None,
    retry_delay: Duration | None,
    retry_delay_max: Duration | None,
    keep_results: Duration | None,
) -> dict[str, object]:
    """Returns these arguments by name, for the proxy. It checks the delays, since a private queue uses them itself."""
    if retry_delay is not NONE or retry_delay_max is not NONE:
        as_retry_delays(retry_delay, retry_delay_max)
    return {
        "redeliver": redeliver,
        "max_deliveries": max_deliveries,
        "retry_delay": retry_delay,
        "retry_delay_max": retry_delay_max,
        "keep_results": keep_results,
    }


def _keeps_jobs(redeliver: object, max_deliveries: int | None, keep_results: Duration | None) -> bool:
    """Returns whether a queue redelivers items, limits their deliveries, or keeps results. Only the group can."""
    return bool(redeliver) or plain(max_deliveries) is not None or bool(as_keep_results(keep_results))


def _implement(
    queue: Queue[Any], chosen: names.Name | names.Site, maxsize: int, options: dict[str, object], *, needs_group: bool
) -> bool:
    """Gives the queue its implementation. Returns whether that is local, so that asyncio's constructor has to run.

    A queue with an option that only the group supports is shared even if it is private.
    """
    if needs_group:
        share_as(queue, queue._dthreading_kind, chosen, maxsize, **options)
        return False
    return implement(queue, chosen, AsyncLocalQueue, maxsize, **options)


def _failed_queue[T](queue: Queue[T]) -> Queue[T]:
    """Returns the queue of failed items. A private queue has no such items, so it gets an empty private one."""
    impl = queue._dthreading_impl
    if impl.is_local:
        impl.failed = impl.failed or Queue(private=True)
    else:
        # A shared queue wraps its `twin`, a queue for threads, whose `failed` changes with each test's namespace.
        current = impl.twin.failed
        is_up_to_date = impl.failed is not None and impl.failed._dthreading_impl.twin is current
        if not is_up_to_date:
            impl.failed = handle_for(Queue, type(impl)(current))
    failed: Queue[T] = impl.failed
    return failed


def _refusal(method: str, keywords: dict[str, Any]) -> TypeError:
    """Returns the error for unknown keywords. The likeliest is `timeout`, which the methods for threads have."""
    name = "timeout" if "timeout" in keywords else next(iter(keywords))
    advice = f": await it inside `async with asyncio.timeout({keywords[name]!r}):`" if name == "timeout" else ""
    return TypeError(f"{method}() got an unexpected keyword argument {name!r}{advice}")


def _put_shared[T](
    queue: Queue[T], item: T, delay: Duration | None, label: _Label | None = None
) -> Coroutine[Any, Any, bool | None]:
    """Returns the coroutine of a put in the group. A private queue is shared first, once the arguments are checked."""
    context = context_of(queue)
    delay_us = as_delay_us(delay) or context.delay_us
    wire_label = context.label
    if label is not None:
        wire_label = label_of(queue._dthreading_kind, *label, inherited=wire_label)
    return make_shared(queue).put(item, delay_us, wire_label)  # type: ignore[no-any-return]


def _inspection() -> Any:
    """Returns the module `inspection`. It is imported on first use, since it imports the whole client."""
    with loading():
        from dthreading._client.queues import inspection
    return inspection


def _jobs() -> Any:
    """Returns the module `jobs`, which is imported on first use too."""
    with loading():
        from dthreading._client.queues import jobs
    return jobs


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
        keep_results: as for `dthreading.queue.Queue`.
        serializer: as for `dthreading.queue.Queue`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Queue"
    _dthreading_later_methods = (
        "attempt", "cancel", "clear", "fail", "peek", "peek_failed", "result", "retry_failed", "state", "status",
    )  # fmt: skip

    failed: Queue[T] = Overridable(_failed_queue)  # type: ignore[assignment]
    """The items that have met `Fail` or used up `max_deliveries`: a `Queue` named as this one, with ".failed"."""

    # The private attributes of `asyncio.Queue` that are used here:
    _maxsize: int
    _unfinished_tasks: int
    _queue: Any = ()
    """The empty default remains if a subclass's `_init` stores its items elsewhere."""
    _getters: deque[asyncio.Future[None]]
    _putters: deque[asyncio.Future[None]]
    _finished: asyncio.Event
    _get_loop: Callable[[], asyncio.AbstractEventLoop]
    _wakeup_next: Callable[[deque[asyncio.Future[None]]], None]

    def __init__(
        self,
        maxsize: int = ZERO,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        redeliver: bool | None = None,
        max_deliveries: int | None = NONE,
        retry_delay: Duration | None = NONE,
        retry_delay_max: Duration | None = NONE,
        keep_results: Duration | None = NONE,
        serializer: Serializer | None = None,
    ) -> None:
        chosen = choose_name(self, name, private, temporary)
        options = _delivery_options(redeliver, max_deliveries, retry_delay, retry_delay_max, keep_results)
        options["serializer"] = serializer
        needs_group = _keeps_jobs(redeliver, max_deliveries, keep_results)
        is_local = _implement(self, chosen, maxsize, options, needs_group=needs_group)
        if is_local:
            super().__init__(plain(maxsize))

    if TYPE_CHECKING:
        # Type checkers see these signatures, so that a subclass may override the methods without the keywords.
        async def put(self, item: T, *_: Any, **named: Any) -> Any: ...
        async def put_many(
            self,
            items: Iterable[T],
            block: bool = True,
            timeout: float | None = None,  # noqa: ASYNC109
            *_: Any,
            **named: Any,
        ) -> None: ...

    async def put(  # type: ignore[no-redef]
        self,
        item: T,
        *,
        delay: Duration | None = None,
        id: str | int | UUID | None = None,
        replace: bool = False,
        lane: str | int | UUID | None = None,
        lane_limit: int | None = 1,
        **refused: Never,
    ) -> bool | None:
        """Put `item` into the queue; wait while the queue is full.

        `delay`, `id`, `replace`, `lane`, `lane_limit` and the result are as for `dthreading.queue.Queue.put`. A put
        with an id or a lane cannot be undone. If it is cancelled too late, it returns, and the next await is cancelled.
        """
        if refused:
            raise _refusal("put", refused)
        if id is not None or lane is not None or replace or lane_limit != 1:  # only the group knows ids and lanes
            return await _put_shared(self, item, delay, (id, replace, lane, lane_limit))
        if not self._dthreading_impl.is_local:
            return await _put_shared(self, item, delay)
        try:
            if delay is not None:  # the delay reaches `put_nowait` through the call's context
                await load_blocks().put_each(self, partial(asyncio.Queue.put, self), [item], as_delay_us(delay))
            elif self.full():
                await asyncio.Queue.put(self, item)
            else:
                self.put_nowait(item)  # all that asyncio's `put` would do, without its coroutine
            return None
        except MovedWhileWaiting, asyncio.QueueFull:
            if self._dthreading_impl.is_local:
                raise
        return await _put_shared(self, item, delay)

    @markcoroutinefunction
    def get(self, **refused: Never) -> CoroutineType[Any, Any, T]:
        """Remove and return the next item; wait while there is none."""
        if refused:
            raise _refusal("get", refused)
        if self._dthreading_impl.is_local:
            return get_locally(self, self._dthreading_impl)  # type: ignore[return-value]
        # No `async def`: the item belongs to the calling task, even if another runs the coroutine, as under `wait_for`.
        return self._dthreading_impl.get(context_of(self).block)  # type: ignore[no-any-return]

    async def join(self) -> None:
        """Wait until `task_done` was called for every item that was put."""
        try:
            if self._dthreading_impl.is_local:
                await asyncio.Queue.join(self)
                return
        except MovedWhileWaiting:
            pass
        await self._dthreading_impl.join()

    def put_nowait(self, item: T) -> None:
        """Put `item` into the queue; raise QueueFull if there is no room."""
        impl = self._dthreading_impl
        if not impl.is_local:
            impl.put_nowait(item, context_of(self))
            return
        if impl.is_shutdown:
            raise asyncio.QueueShutDown
        if impl.backlog is not None:
            delay_us = context_of(self).delay_us
            if delay_us:
                impl.backlog.delay(item, delay_us)
                return
        size = len(self._queue)
        unfinished = self._unfinished_tasks
        try:
            super().put_nowait(item)
        except BaseException:
            # After Ctrl-C, or a failed comparison in a heap, the item may be stored: complete asyncio's bookkeeping.
            if len(self._queue) > size:
                self._unfinished_tasks = unfinished + 1
                self._finished.clear()
                self._wakeup_next(self._getters)
            raise

    def get_nowait(self) -> T:
        """Remove and return the next item; raise QueueEmpty if there is none."""
        impl = self._dthreading_impl
        item: T
        if not impl.is_local:
            item = impl.get_nowait(context_of(self).block)
            return item
        backlog = impl.backlog
        if backlog is not None:
            backlog.refresh()
            if backlog.backoffs:
                backlog.end_backoff_if_idle()
        if self.empty():
            if not impl.is_shutdown:
                raise asyncio.QueueEmpty
            if backlog is not None and backlog.expects_items():
                raise asyncio.QueueEmpty
            raise asyncio.QueueShutDown
        if self._putters:
            self._wakeup_next(self._putters)  # first, so that no interrupt comes after the item is taken
        if backlog is None:
            item = impl.pop(self)
        else:
            item = backlog.take()
        return item

    def qsize(self) -> int:
        """The number of items at this moment, without the delayed ones."""
        impl = self._dthreading_impl
        if not impl.is_local:
            return int(impl.qsize())
        if (backlog := impl.backlog) is None:
            return len(self._queue)
        backlog.refresh_if_stalled()
        # `head` and `unplaceable` hold ready items that are outside asyncio's storage. `backoffs` counts the returned
        # items that pause before their retry, which count as queued too.
        return len(self._queue) + len(backlog.head) + len(backlog.unplaceable) + int(backlog.backoffs)

    def empty(self) -> bool:
        """Whether it has no items at this moment."""
        impl = self._dthreading_impl
        if not impl.is_local:
            return not self.qsize()
        if (backlog := impl.backlog) is None:
            return not self._queue
        backlog.refresh_if_stalled()
        return not (self._queue or backlog.head or backlog.unplaceable or backlog.backoffs)

    @property
    def maxsize(self) -> int:
        """The most items it holds; 0 or less for no limit."""
        return self._maxsize if self._dthreading_impl.is_local else int(self._dthreading_impl.maxsize)

    def full(self) -> bool:
        """Whether it has `maxsize` items or more at this moment, with the delayed ones."""
        impl = self._dthreading_impl
        if not impl.is_local:
            return bool(impl.full())
        if impl.backlog is None:
            return 0 < self._maxsize <= self.qsize()
        return 0 < self._maxsize <= impl.backlog.ready_count() + len(impl.backlog.delayed)

    async def put_many(  # type: ignore[no-redef]
        self,
        items: Iterable[T],
        block: bool = True,
        timeout: float | None = None,  # noqa: ASYNC109
        *,
        delay: Duration | None = None,
        lane: str | int | UUID | None = None,
        lane_limit: int | None = 1,
    ) -> None:
        """Put `items` in order, with any `delay`, `lane` and `lane_limit`, as `dthreading.queue.Queue.put_many` does.

        If it is cancelled, the items that were put until then stay in the queue.

        Raises:
            QueueFull: there was no room, and `block` is false or `timeout` seconds have passed. The error's `put` says
                how many items were put.

        """
        await load_blocks().put_many(self, items, block, timeout, delay, (lane, lane_limit))

    @markcoroutinefunction
    def get_many(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> Coroutine[Any, Any, list[T]]:
        """Wait for one item, and return it with those that follow it now, `max_items` at most.

        Raises:
            QueueEmpty: there was none, and `block` is false or `timeout` has passed.

        """
        steps: Coroutine[Any, Any, list[T]] = load_blocks().get_many(self, max_items, block, timeout)
        return steps

    def task(self, block: bool = True, timeout: float | None = None) -> AbstractAsyncContextManager[T]:
        """Take one item for an `async with` block, and mark exactly that item as done when the block ends.

        If the block raises or is cancelled, or the process dies, the item goes back to the queue. The block may raise
        `Postpone` or `Fail`, which the task's outermost block suppresses.

        Raises:
            QueueEmpty: on entry; there was no item, and `block` is false or `timeout` has passed.
            LockLost: the session has ended, which has cancelled the block. The item will be delivered again.

        """
        manager: AbstractAsyncContextManager[T] = load_blocks().AsyncTaskBlock(self, None, block, timeout)
        return manager

    def tasks(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> AbstractAsyncContextManager[list[T]]:
        """Take a list of items for an `async with` block, as `task` takes one. All of them are done, or all go back.

        `max_items`, `block` and `timeout` are as for `get_many`.
        """
        max_items = operator.index(max_items)  # rejects None, which `AsyncTaskBlock` takes to mean a single item
        manager: AbstractAsyncContextManager[list[T]] = load_blocks().AsyncTaskBlock(self, max_items, block, timeout)
        return manager

    async def attempt(self) -> int:
        """Inside `async with task()`: which delivery of the item this is, as for `dthreading.queue.Queue.attempt`."""
        inspection = _inspection()
        if not self._dthreading_impl.is_local:
            return int(await self._dthreading_impl.inspect(inspection.attempt))
        number = None if self._dthreading_impl.backlog is None else self._dthreading_impl.backlog.attempt()
        if number is None:
            raise RuntimeError(inspection.OUTSIDE_BLOCK)
        return int(number)

    def task_done(self, n: int = 1) -> PendingResult:
        """Mark `n` fetched items as processed. Returns at once, and can be awaited.

        Raises:
            ValueError: it was called more often than items were put, or inside `async with task()`.

        """
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.task_done(n)
        if n != 1 and operator.index(n) < 0:  # the default skips the check, for speed
            raise ValueError(f"'n' must be at least 0, not {n}")
        if n and impl.backlog is not None:
            impl.backlog.check_task_done(n, self._unfinished_tasks, impl.backlog.ready_count(), impl.backlog.caller())
        if n > self._unfinished_tasks:
            raise ValueError("task_done() called too many times")
        impl.finish(self, n)
        return DONE

    async def state(self, id: str | int | UUID) -> ItemState | None:
        """Whether the item with that `id` is "waiting", "delayed", "running", "done" or "failed". Otherwise None."""
        inspection, item_id = _inspection(), encode_name(id, "id")
        if self._dthreading_impl.is_local:
            return None
        state: ItemState | None = await self._dthreading_impl.inspect(inspection.state, item_id)
        return state

    async def status(self, id: str | int | UUID) -> JobStatus | None:
        """Return the status of the job with that `id`, or None, as `dthreading.queue.Queue.status` does."""
        jobs, job_id = _jobs(), encode_name(id, "id")
        impl = self._dthreading_impl
        return None if impl.is_local else await impl.inspect(jobs.status, job_id)

    async def result(self, id: str | int | UUID, timeout: float | None = None) -> Any:  # noqa: ASYNC109
        """Wait for the job with that `id`, for `timeout` seconds at most, as `dthreading.queue.Queue.result` does."""
        jobs, job_id = _jobs(), encode_name(id, "id")
        timer = jobs.Timer.of(True, timeout)
        if self._dthreading_impl.is_local:
            raise KeyError(job_id.decode(errors="surrogatepass"))
        return await self._dthreading_impl.inspect(jobs.result, job_id, timer)

    async def fail(self, id: str | int | UUID, reason: object = "stopped") -> bool:
        """Move the unfinished job with that `id` to `failed` for that `reason`, as `Queue.fail` does for threads."""
        jobs, job_id = _jobs(), encode_name(id, "id")
        impl = self._dthreading_impl
        return not impl.is_local and bool(await impl.inspect(jobs.fail, job_id, reason))

    async def cancel(self, id: str | int | UUID) -> bool:
        """Remove the waiting, delayed or failed item with that `id`, and return whether there was one."""
        inspection, item_id = _inspection(), encode_name(id, "id")
        if self._dthreading_impl.is_local:
            return False
        return bool(await self._dthreading_impl.inspect(inspection.cancel, item_id))

    async def peek(self, n: int = 1) -> list[T]:
        """The next `n` items, without taking them, as for `dthreading.queue.Queue.peek`."""
        inspection = _inspection()
        limit = inspection.as_item_limit(n)
        if self._dthreading_impl.is_local:
            backlog: AsyncBacklog = load_blocks().backlog_of(self)
            return backlog.peek(limit)
        items: list[T] = await self._dthreading_impl.inspect(inspection.peek, limit)
        return items

    async def peek_failed(self, n: int = 1) -> list[FailedItem[T]]:
        """The first `n` failed items and their reasons, as for `dthreading.queue.Queue.peek_failed`."""
        failed = _failed_queue(self)  # not `self.failed`, which a subclass may have replaced
        inspection = _inspection()
        limit = inspection.as_item_limit(n)
        if failed._dthreading_impl.is_local:
            return []
        items: list[FailedItem[T]] = await failed._dthreading_impl.inspect(inspection.peek_failed, limit)
        return items

    async def clear(self) -> int:
        """Discard the waiting and the delayed items, and return how many. Workers keep theirs, and go on."""
        if not self._dthreading_impl.is_local:
            return int(await self._dthreading_impl.clear())
        count = self._dthreading_impl.discard_items(self, Queue.get_nowait)
        self._dthreading_impl.wake_all(self)
        return int(count)

    async def retry_failed(self, n: int | None = None, *, id: str | int | UUID | None = None) -> int:
        """Move the first `n` failed items back, or the job with that `id`, and return how many, as for threads."""
        if self._dthreading_impl.is_local and self._dthreading_impl.is_shutdown:
            raise asyncio.QueueShutDown
        inspection = _inspection()
        which = inspection.as_limit_or_id(n, id)
        if self._dthreading_impl.is_local:
            return 0
        return int(await self._dthreading_impl.inspect(inspection.retry_failed, which))

    def resize(self, maxsize: int) -> PendingResult:
        """Set `maxsize`, as `dthreading.queue.Queue.resize` does. The result can be awaited."""
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.resize(maxsize)
        impl.resize(self, as_maxsize(maxsize))
        return DONE

    def shutdown(self, immediate: bool = False) -> PendingResult:
        """Refuse further puts, and gets once the queue is empty. Returns at once, and can be awaited.

        `immediate` also drops the items.
        """
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.shutdown(immediate)
        impl.shutdown(self, immediate, Queue.get_nowait)
        return DONE


class LifoQueue(Queue[T], asyncio.LifoQueue[T]):
    """A `Queue` that hands out the newest item first.

    `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`, `retry_delay_max`,
    `keep_results` and `serializer` are as for `Queue`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "LifoQueue"


class PriorityQueue(Queue[T], asyncio.PriorityQueue[Any]):
    """A `Queue` that hands out the smallest item first.

    `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`, `retry_delay_max`,
    `keep_results` and `serializer` are as for `Queue`. `key`, and the way in which a shared queue compares items, are
    as for `dthreading.queue.PriorityQueue`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "PriorityQueue"

    def __init__(
        self,
        maxsize: int = ZERO,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        redeliver: bool | None = None,
        max_deliveries: int | None = NONE,
        retry_delay: Duration | None = NONE,
        retry_delay_max: Duration | None = NONE,
        keep_results: Duration | None = NONE,
        serializer: Serializer | None = None,
        key: Callable[[T], Any] | None = None,
    ) -> None:
        chosen = choose_name(self, name, private, temporary)
        options = _delivery_options(redeliver, max_deliveries, retry_delay, retry_delay_max, keep_results)
        options.update(serializer=serializer, key=key)
        needs_group = key is not None or _keeps_jobs(redeliver, max_deliveries, keep_results)
        if _implement(self, chosen, maxsize, options, needs_group=needs_group):
            asyncio.Queue.__init__(self, plain(maxsize))

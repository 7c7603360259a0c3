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
    """A first-in, first-out queue that works like `asyncio.Queue`, and can be shared by processes on many machines.

    The arguments `redeliver`, `max_deliveries`, `retry_delay`, `retry_delay_max`, `keep_results` and `serializer` have
    the same meaning as for `dthreading.queue.Queue`.

    Args:
        maxsize: The maximum number of items in the queue, or 0 for no limit.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "Queue"
    _dthreading_later_methods = (
        "attempt", "cancel", "clear", "fail", "peek", "peek_failed", "result", "retry_failed", "state", "status",
    )  # fmt: skip

    failed: Queue[T] = Overridable(_failed_queue)  # type: ignore[assignment]
    """The `Queue` of this queue's failed items, whose name is this queue's name followed by `.failed`.

    An item moves there when its `task()` block raises `Fail`, when `fail()` stops it, or when it has used up its
    `max_deliveries`.
    """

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
        """Put `item` into the queue, waiting for free space if the queue is full.

        `delay`, `id`, `replace`, `lane` and `lane_limit` have the same meaning as in `dthreading.queue.Queue.put()`. To
        limit the wait, use `asyncio.timeout()`.

        A call with an `id` or a `lane` cannot be undone. If the task is cancelled after the item was put, the call
        returns normally, and the task gets `CancelledError` at its next `await`.

        Returns:
            None if you pass neither `id` nor `lane`. Otherwise True if the item was put, and False if it was a
            duplicate.

        Raises:
            QueueShutDown: The queue was shut down.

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
        """Remove and return the next item, waiting for one if the queue is empty.

        If the task is cancelled, the call takes no item.

        Raises:
            QueueShutDown: The queue was shut down, and has no items left.

        """
        if refused:
            raise _refusal("get", refused)
        if self._dthreading_impl.is_local:
            return get_locally(self, self._dthreading_impl)  # type: ignore[return-value]
        # No `async def`: the item belongs to the calling task, even if another runs the coroutine, as under `wait_for`.
        return self._dthreading_impl.get(context_of(self).block)  # type: ignore[no-any-return]

    async def join(self) -> None:
        """Wait until all items that were put into the queue have been processed.

        An item is processed when its `task()` block has ended normally, or `task_done()` was called for it.

        Raises:
            TasksLost: A process has ended with items that it had taken and not marked as done.

        """
        try:
            if self._dthreading_impl.is_local:
                await asyncio.Queue.join(self)
                return
        except MovedWhileWaiting:
            pass
        await self._dthreading_impl.join()

    def put_nowait(self, item: T) -> None:
        """Put `item` into the queue, or raise `QueueFull` if the queue has no free space.

        On a shared object, this blocks the event loop for one round trip to the group. Prefer `await queue.put(item)`.
        """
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
        """Remove and return the next item, or raise `QueueEmpty` if the queue has none.

        On a shared object, this blocks the event loop for one round trip to the group.
        """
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
        """Return the number of items that are waiting in the queue.

        Running items do not count, and neither do items that are waiting for a `delay` or a `retry_delay` to pass. On a
        shared object, this blocks the event loop for one round trip to the group.
        """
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
        """Return True if no item is waiting in the queue, which means that `qsize()` is 0."""
        impl = self._dthreading_impl
        if not impl.is_local:
            return not self.qsize()
        if (backlog := impl.backlog) is None:
            return not self._queue
        backlog.refresh_if_stalled()
        return not (self._queue or backlog.head or backlog.unplaceable or backlog.backoffs)

    @property
    def maxsize(self) -> int:
        """The maximum number of items in the queue, where 0 or less means no limit."""
        return self._maxsize if self._dthreading_impl.is_local else int(self._dthreading_impl.maxsize)

    def full(self) -> bool:
        """Return True if the queue has a `maxsize`, and holds at least that many items, including delayed ones."""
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
        """Put several `items` into the queue in order, with one round trip to the group for thousands of small items.

        The call is not atomic. If the task is cancelled, the items that were already put stay in the queue. `delay`,
        `lane` and `lane_limit` have the same meaning as in `dthreading.queue.Queue.put_many()`.

        Raises:
            QueueFull: The queue has no space for the next item, and `block` is false or `timeout` seconds have passed.
                The error's attribute `put` is the number of items that were put.

        """
        await load_blocks().put_many(self, items, block, timeout, delay, (lane, lane_limit))

    @markcoroutinefunction
    def get_many(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> Coroutine[Any, Any, list[T]]:
        """Remove and return a list of up to `max_items` items, waiting only until there is at least one.

        Raises:
            QueueEmpty: The queue is empty, and `block` is false or `timeout` seconds have passed.

        """
        steps: Coroutine[Any, Any, list[T]] = load_blocks().get_many(self, max_items, block, timeout)
        return steps

    def task(self, block: bool = True, timeout: float | None = None) -> AbstractAsyncContextManager[T]:
        """Return a context manager that takes the next item, and marks it as done when the `async with` block ends.

        Write `async with jobs.task() as item:`, and do not call `task_done()`. If the block raises an exception or is
        cancelled, or the process dies, the item goes back into the queue.

        The block may raise `Postpone` to get the item again later, or `Fail` to move it to the queue `failed`. The
        `async with` statement catches these two exceptions. If a task's `task()` blocks are nested, the outermost one
        does.

        Args:
            block: If false, entering the `async with` statement raises `QueueEmpty` instead of waiting for an item.
            timeout: The maximum number of seconds to wait for an item, or None to wait without a limit.

        Raises:
            QueueEmpty: The block was not entered, because no item arrived in time.
            LockLost: The session has ended, so dthreading has cancelled the block. The item will be delivered again.

        """
        manager: AbstractAsyncContextManager[T] = load_blocks().AsyncTaskBlock(self, None, block, timeout)
        return manager

    def tasks(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> AbstractAsyncContextManager[list[T]]:
        """Return a context manager that takes up to `max_items` items as a list, and marks them as done when its block
        ends.

        Use it with `async with`. If the block raises an exception or is cancelled, or the process dies, all the items
        go back into the queue. `block` and `timeout` limit the wait for the first item, as in `get_many()`.
        """
        max_items = operator.index(max_items)  # rejects None, which `AsyncTaskBlock` takes to mean a single item
        manager: AbstractAsyncContextManager[list[T]] = load_blocks().AsyncTaskBlock(self, max_items, block, timeout)
        return manager

    async def attempt(self) -> int:
        """Return the number of the current attempt at the item of the caller's `task()` block, starting at 1.

        In a `tasks()` block, the result is the highest number among the block's items.

        Raises:
            RuntimeError: The caller is not inside a `task()` or `tasks()` block of this queue.

        """
        inspection = _inspection()
        if not self._dthreading_impl.is_local:
            return int(await self._dthreading_impl.inspect(inspection.attempt))
        number = None if self._dthreading_impl.backlog is None else self._dthreading_impl.backlog.attempt()
        if number is None:
            raise RuntimeError(inspection.OUTSIDE_BLOCK)
        return int(number)

    def task_done(self, n: int = 1) -> PendingResult:
        """Mark `n` items that were taken with `get()` or `get_many()` as done.

        For items that this process has taken, this method does not wait for the group. Await its result if you need to
        know that the call has taken effect.

        Raises:
            ValueError: The method was called more often than items were put, or inside a `task()` block.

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
        """Return the state of the job with the given `id`, or None if the queue has no such job.

        The state is `"waiting"`, `"delayed"`, `"running"`, `"done"` or `"failed"`. The queue remembers a job that is
        done only for the time `keep_results`.
        """
        inspection, item_id = _inspection(), encode_name(id, "id")
        if self._dthreading_impl.is_local:
            return None
        state: ItemState | None = await self._dthreading_impl.inspect(inspection.state, item_id)
        return state

    async def status(self, id: str | int | UUID) -> JobStatus | None:
        """Return a `JobStatus` for the job with the given `id`, or None if the queue has no such job.

        The status has the job's state, result, error, attempt and lane, all read at the same moment. The queue
        remembers a job that is done only for the time `keep_results`.
        """
        jobs, job_id = _jobs(), encode_name(id, "id")
        impl = self._dthreading_impl
        return None if impl.is_local else await impl.inspect(jobs.status, job_id)

    async def result(self, id: str | int | UUID, timeout: float | None = None) -> Any:  # noqa: ASYNC109
        """Wait until the job with the given `id` is done, and return its result.

        If an attempt fails and the job is retried, the call keeps waiting.

        Args:
            id: The id that was passed to `put()`.
            timeout: The maximum number of seconds to wait, or None to wait without a limit.

        Raises:
            JobFailed: The job has moved to the queue `failed`. The message is its last error.
            ResultLost: The job is done, but its result could not be stored.
            KeyError: The queue has no such job. It was never put, it was cancelled, or its result has expired.
            TimeoutError: The job has not finished within the timeout.
            ValueError: The job has not finished, and the queue was created without `keep_results`.

        """
        jobs, job_id = _jobs(), encode_name(id, "id")
        timer = jobs.Timer.of(True, timeout)
        if self._dthreading_impl.is_local:
            raise KeyError(job_id.decode(errors="surrogatepass"))
        return await self._dthreading_impl.inspect(jobs.result, job_id, timer)

    async def fail(self, id: str | int | UUID, reason: object = "stopped") -> bool:
        """Move a waiting, delayed or running job to the queue `failed`, and return True if there was such a job.

        The worker of a running job is not interrupted, but its changes of shared objects raise `LockLost` until it
        leaves its `task()` block.

        Args:
            id: The id that was passed to `put()`.
            reason: The reason, which is converted to text and becomes the job's error.

        Raises:
            ValueError: The job is running, and was taken with `get()` instead of `task()`.

        """
        jobs, job_id = _jobs(), encode_name(id, "id")
        impl = self._dthreading_impl
        return not impl.is_local and bool(await impl.inspect(jobs.fail, job_id, reason))

    async def cancel(self, id: str | int | UUID) -> bool:
        """Remove the waiting, delayed or failed job with the given `id`, and return True if there was such a job.

        This method does not affect a job that is running. To stop one, call `fail()`.
        """
        inspection, item_id = _inspection(), encode_name(id, "id")
        if self._dthreading_impl.is_local:
            return False
        return bool(await self._dthreading_impl.inspect(inspection.cancel, item_id))

    async def peek(self, n: int = 1) -> list[T]:
        """Return a list of up to `n` of the next items, without removing them and without waiting for any.

        Raises:
            ItemUnreadable: This process cannot decode one of the items.

        """
        inspection = _inspection()
        limit = inspection.as_item_limit(n)
        if self._dthreading_impl.is_local:
            backlog: AsyncBacklog = load_blocks().backlog_of(self)
            return backlog.peek(limit)
        items: list[T] = await self._dthreading_impl.inspect(inspection.peek, limit)
        return items

    async def peek_failed(self, n: int = 1) -> list[FailedItem[T]]:
        """Return a list of up to `n` failed items with the details of their last failure, without removing them.

        Each element is a named tuple. Its field `item` is the item, `reason` says why it failed, `when` is the time of
        the failure, and `where` describes the worker's process. If this process cannot decode an item, `item` is an
        `ItemUnreadable` instead.
        """
        failed = _failed_queue(self)  # not `self.failed`, which a subclass may have replaced
        inspection = _inspection()
        limit = inspection.as_item_limit(n)
        if failed._dthreading_impl.is_local:
            return []
        items: list[FailedItem[T]] = await failed._dthreading_impl.inspect(inspection.peek_failed, limit)
        return items

    async def clear(self) -> int:
        """Discard the waiting and the delayed items, and return their number.

        Running jobs, kept results and failed items are not affected.
        """
        if not self._dthreading_impl.is_local:
            return int(await self._dthreading_impl.clear())
        count = self._dthreading_impl.discard_items(self, Queue.get_nowait)
        self._dthreading_impl.wake_all(self)
        return int(count)

    async def retry_failed(self, n: int | None = None, *, id: str | int | UUID | None = None) -> int:
        """Move items from the queue `failed` back into this queue, and return their number.

        The items are moved even if this queue is full, and their attempts are counted from zero again.

        Args:
            n: The maximum number of items to move, starting with the first. With None, all failed items are moved.
            id: The id of the only job to move, which you pass instead of `n`.

        Raises:
            QueueShutDown: The queue was shut down, so nothing was moved.

        """
        if self._dthreading_impl.is_local and self._dthreading_impl.is_shutdown:
            raise asyncio.QueueShutDown
        inspection = _inspection()
        which = inspection.as_limit_or_id(n, id)
        if self._dthreading_impl.is_local:
            return 0
        return int(await self._dthreading_impl.inspect(inspection.retry_failed, which))

    def resize(self, maxsize: int) -> PendingResult:
        """Change the queue's maximum number of items to `maxsize`, for all processes.

        See `dthreading.queue.Queue.resize()` for the rules. This method does not wait for the group. Await its result
        if you need to know that the call has taken effect.
        """
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.resize(maxsize)
        impl.resize(self, as_maxsize(maxsize))
        return DONE

    def shutdown(self, immediate: bool = False) -> PendingResult:
        """Shut the queue down for all processes, so that `put()` raises `QueueShutDown`.

        Workers can still take the remaining items, and `get()` and `task()` raise `QueueShutDown` once none is left. If
        `immediate` is true, the waiting and the delayed items are discarded instead.

        This method does not wait for the group. Await its result if you need to know that the call has taken effect.
        """
        impl = self._dthreading_impl
        if not impl.is_local:
            return impl.shutdown(immediate)
        impl.shutdown(self, immediate, Queue.get_nowait)
        return DONE


class LifoQueue(Queue[T], asyncio.LifoQueue[T]):
    """A variant of `Queue` that returns the most recently added item first.

    The arguments `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`,
    `retry_delay_max`, `keep_results` and `serializer` have the same meaning as for `Queue`.
    """

    __module__ = "dthreading.asyncio"
    _dthreading_kind = "LifoQueue"


class PriorityQueue(Queue[T], asyncio.PriorityQueue[Any]):
    """A variant of `Queue` that returns the smallest item first.

    `dthreading.queue.PriorityQueue` explains how a shared queue compares its items. The arguments `maxsize`, `name`,
    `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`, `retry_delay_max`, `keep_results` and
    `serializer` have the same meaning as for `Queue`.

    Args:
        key: A function that takes an item, and returns the value by which the item is ordered.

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

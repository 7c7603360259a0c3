# SPDX-License-Identifier: Apache-2.0
"""The public queue classes for threads, and `task_from`.

Each class checks its arguments, and passes the call on to its `_dthreading_impl`. That is an implementation from
`private.py` while the items are in this process, and one from `shared.py` once they are in the group.

A subclass may refuse or wrap items in the hooks `_put` and `_get`, but cannot store them itself. Those hooks have no
parameters for a timeout or a delay, so a `HookCall` carries these from `put` or `get` down to the hook (see
`stdlib_attributes.py`). Likewise, a `CallContext` carries the delay, lane or block of a batch past a subclass's own
`put` or `get` (see `subclass_context.py`).
"""

# ruff: noqa: SLF001 - the hooks for subclasses

import operator
from contextlib import suppress
from functools import partial
from queue import Empty
from typing import TYPE_CHECKING, Any, Final, TypeVar, overload
from uuid import UUID
lazy from collections.abc import Callable, Iterable
lazy from contextlib import AbstractContextManager

from dthreading._client.handles.arguments import NONE, ZERO, as_maxsize, flags_for, named_by_keyword, plain
from dthreading._client.handles.durations import Duration
from dthreading._client.handles.handle import Overridable, choose_name, describe
from dthreading._client.handles.proxy_handle import ProxyHandle, companion_of, make_proxy, starts_local
from dthreading._client.queues import calls, inspection, jobs
from dthreading._client.queues.arguments import as_delay_us, as_keep_results, as_retry_delays, encode_name, label_of
from dthreading._client.queues.calls import QueueCaller, Timer, run_blocking
from dthreading._client.queues.private import LocalQueue, LocalSimpleQueue
from dthreading._client.queues.shared import SharedQueue, SharedSimpleQueue
from dthreading._client.queues.stdlib_attributes import (
    BASE_METHODS,
    NO_OWN_STORAGE,
    ConditionView,
    HookCall,
    ItemsView,
    MutexStep,
    MutexView,
    TasksDoneView,
    ViewAttribute,
    hook_calls,
    is_overridden,
    note_step,
    refuse_under_mutex,
)
from dthreading._client.queues.subclass_context import CallContext, context_of, contexts, has_context
from dthreading._client.queues.task_statement import SeveralQueues, TaskBlock, check_queues
from dthreading._client.settings import config
from dthreading._system import stdlib_compat
from dthreading.errors import ShutDown
from dthreading.wire.kinds.queue_rules import ALL_LEFT_OUT, FAILED_ARGUMENTS, FAILED_SUFFIX, QueueOptions
lazy from dthreading._client.queues.tasks import Block
lazy from dthreading.wire.values import Serializer

T = TypeVar("T")
"""The type of the items. A type parameter would add `Generic` to the bases, and `get_type_hints` could not find it."""


def _failed_of[T](queue: Queue[T]) -> Queue[T]:
    """Returns the queue to which the group moves the failed items. A private queue has none, and gets an empty one."""
    proxy = queue._dthreading_impl.if_shared()
    if proxy is not None and not proxy.is_resolved:
        proxy.resolve()
    impl = queue._dthreading_impl
    target = None if proxy is None else proxy.target
    if impl.failed is not None:
        cached_for, cached = impl.failed
        if cached_for is target:
            return cached  # type: ignore[no-any-return]
    failed: Queue[T] = Queue(private=True) if proxy is None else _shared_failed_of(proxy)
    impl.failed = target, failed
    return failed


def _shared_failed_of(main: SharedQueue) -> Queue[Any]:
    """Makes a handle for the failed items of a resolved queue, in the same namespace and group."""
    flags = ALL_LEFT_OUT if main.target.flags else 0  # only a queue with a `name` has any
    failed: Queue[Any] = companion_of(main, Queue, FAILED_SUFFIX, FAILED_ARGUMENTS, flags)
    failed._dthreading_impl.serializer = main.serializer
    return failed


class Queue(ProxyHandle, stdlib_compat.Queue[T]):
    """A first-in, first-out queue that works like `queue.Queue`, and can be shared by processes on many machines.

    If a named queue already exists, it keeps its values for any of `maxsize`, `redeliver`, `max_deliveries`,
    `retry_delay`, `retry_delay_max` and `keep_results` that you leave out. Each duration is a number of seconds or a
    `timedelta`.

    Args:
        maxsize: The maximum number of items in the queue, or 0 for no limit. You can change it later with `resize()`,
            or by assigning to the attribute.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.
        redeliver: If true, an item that was taken with `get()` goes back into the queue if its process ends before
            calling `task_done()`. The default is the value of `DTHREADING_REDELIVER`, or False if that is not set.
            Items that were taken with `task()` or `tasks()` always go back.
        max_deliveries: The maximum number of attempts at an item. After that many have failed, the item moves to the
            queue `failed`. None means no limit.
        retry_delay: The time for which an item waits after its first failed attempt. The delay doubles with each
            further failure, and up to a quarter is added at random. With 0, the item comes back immediately. With None
            it does so too, unless the queue has no `max_deliveries`: the item then waits for one second after its third
            failure, for two after its fourth, and so on.
        retry_delay_max: The longest delay before a retry. None means 300 seconds, or `retry_delay` if that is longer.
        keep_results: The minimum time for which the queue keeps the id and the result of a job that is done. During
            that time, `put()` treats the same id as a duplicate. With None, the queue keeps neither.
        serializer: An object with `dumps` and `loads`, such as the module `json`, that encodes the items instead of
            msgpack and pickle.

    """

    __module__ = "dthreading.queue"
    _dthreading_kind = "Queue"
    _dthreading_later_methods = (
        "attempt", "cancel", "clear", "fail", "peek", "peek_failed", "result", "retry_failed", "state", "status",
    )  # fmt: skip
    _dthreading_proxy = SharedQueue
    _dthreading_impl: LocalQueue | SharedQueue
    _dthreading_key: Any = None
    """Carries the `key` of a PriorityQueue to its implementation, which needs it before `_init` can put an item."""

    mutex = ViewAttribute(MutexView)
    not_empty = ViewAttribute(partial(ConditionView, name="not_empty"))
    not_full = ViewAttribute(partial(ConditionView, name="not_full"))
    all_tasks_done = ViewAttribute(TasksDoneView)
    queue = ViewAttribute(ItemsView)

    failed: Queue[T] = Overridable(_failed_of)  # type: ignore[assignment]
    """The `Queue` of this queue's failed items, whose name is this queue's name followed by `.failed`.

    An item moves there when its `task()` block raises `Fail`, when `fail()` stops it, or when it has used up its
    `max_deliveries`.
    """

    @named_by_keyword
    def __init__(
        self,
        maxsize: float = ZERO,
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
        if type(self)._qsize is not Queue._qsize:
            raise TypeError(f"{type(self).__qualname__} has a _qsize of its own: {NO_OWN_STORAGE}")
        options = _checked_options(maxsize, redeliver, max_deliveries, retry_delay, retry_delay_max)
        if keep_results is not NONE:
            options = options._replace(keep_results=as_keep_results(keep_results))
        chosen = choose_name(self, name, private, temporary)
        needs_group = options.redeliver or options.max_deliveries or options.keep_results
        if starts_local(self, chosen) and not needs_group:
            self._dthreading_impl = LocalQueue(self, chosen, options)
        else:
            # `ZERO` and `NONE` mark arguments that were left out, for which an existing queue keeps its values.
            given = maxsize, NONE if redeliver is None else redeliver, max_deliveries, retry_delay, retry_delay_max
            flags = 0 if name is None else flags_for(*given, keep_results)
            self._dthreading_impl = make_proxy(self, chosen, *options.arguments(), flags=flags)
        self._dthreading_impl.serializer = serializer
        if self._dthreading_key is not None:
            self._dthreading_impl.key = vars(self).pop("_dthreading_key")
        self._init(options.maxsize)

    # --- putting and getting

    if TYPE_CHECKING:
        # Type checkers see these signatures, so that a subclass may override the methods without the keywords.
        def put(self, item: T, block: bool = True, timeout: float | None = None, *_: Any, **named: Any) -> Any: ...
        def put_many(
            self, items: Iterable[T], block: bool = True, timeout: float | None = None, *_: Any, **named: Any
        ) -> None: ...

    def put(  # type: ignore[no-redef]
        self,
        item: T,
        block: bool = True,
        timeout: float | None = None,
        *,
        delay: Duration | None = None,
        id: str | int | UUID | None = None,
        replace: bool = False,
        lane: str | int | UUID | None = None,
        lane_limit: int | None = 1,
    ) -> bool | None:
        """Put `item` into the queue, waiting for free space if the queue is full.

        Args:
            item: The item to put.
            block: If false, the call raises `Full` instead of waiting for free space.
            timeout: The maximum number of seconds to wait for free space, or None to wait without a limit.
            delay: The time after which the item becomes available, as a number of seconds or a `timedelta`. Until then,
                the item counts for `maxsize` and `join()`, but not for `qsize()`.
            id: A string, an integer or a UUID that identifies the job. `7` and `"7"` are the same id. If an item with
                this id is waiting, delayed or running, the call puts nothing. The id can be used again once its job is
                done and the queue's `keep_results` has passed.
            replace: If true, the new item takes the place of a waiting or delayed item with the same `id`. If that item
                is running, the new one runs after it.
            lane: A string, an integer or a UUID that names the item's lane. The items of one lane start in the order in
                which they were put, and the lanes take turns. Workers must take such items with `task()` or `tasks()`,
                unless the queue has `redeliver=True`.
            lane_limit: The maximum number of items of the lane that may run at the same time, or None for no limit.

        Returns:
            None if you pass neither `id` nor `lane`. Otherwise True if the item was put, and False if it was a
            duplicate.

        Raises:
            Full: The queue is full, and `block` is false or the timeout has passed.
            ShutDown: The queue was shut down.
            TypeError: The item cannot be encoded, or a `lane` was passed to a `LifoQueue` or a `PriorityQueue`. Nothing
                was put.
            OutcomeUnknown: The session ended during the call. The item was put either once or not at all.

        """
        # The fast path: a plain put, outside `put_many`, into a queue whose `_put` is not overridden.
        if delay is None and id is None and lane is None and not replace and lane_limit == 1:  # noqa: SIM102
            if not (contexts.get() and has_context(self)) and getattr(self._put, "__func__", None) is _PUT:
                return self._dthreading_impl.put(item, block, timeout)
        context = context_of(self)  # `put_many` passes its delay and its lane in the context
        label = context.label
        if id is not None or lane is not None or replace or lane_limit != 1:
            label = label_of(self._dthreading_kind, id, replace, lane, lane_limit, inherited=label)
        call = HookCall(self, block, timeout, as_delay_us(delay) or context.delay_us, label)
        outer = hook_calls.innermost
        try:
            hook_calls.innermost = call
            self._put(item)
        finally:
            hook_calls.innermost = outer
        return call.is_put

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        """Remove and return the next item, waiting for one if the queue is empty.

        Args:
            block: If false, the call raises `Empty` instead of waiting for an item.
            timeout: The maximum number of seconds to wait for an item, or None to wait without a limit.

        Raises:
            Empty: The queue is empty, and `block` is false or the timeout has passed.
            GroupUnreachable: No server answered for one lease, or for `timeout` seconds if that is longer. A call
                without a time limit keeps waiting through an outage instead.
            ShutDown: The queue was shut down, and has no items left.
            ItemUnreadable: The item was removed, but this process cannot decode it. The error's `payload` has its
                bytes.
            ValueError: The queue has items in lanes, and was not created with `redeliver=True`. Use `task()` instead.

        """
        # The fast path, as in `put`.
        if not (contexts.get() and has_context(self)) and getattr(self._get, "__func__", None) is _GET:
            return self._dthreading_impl.get(block, timeout)  # type: ignore[no-any-return]

        call = HookCall(self, block, timeout)
        outer = hook_calls.innermost
        try:
            hook_calls.innermost = call
            item = self._get()
        finally:
            hook_calls.innermost = outer
        if not call.has_reached_base:
            raise TypeError(f"{type(self).__qualname__}._get did not call the _get of its base class: {NO_OWN_STORAGE}")
        return item

    def put_nowait(self, item: T) -> None:
        """Put `item` into the queue, or raise `Full` if the queue has no free space."""
        self.put(item, block=False)

    def get_nowait(self) -> T:
        """Remove and return the next item, or raise `Empty` if the queue has none."""
        return self.get(block=False)

    def put_many(  # type: ignore[no-redef]
        self,
        items: Iterable[T],
        block: bool = True,
        timeout: float | None = None,
        *,
        delay: Duration | None = None,
        lane: str | int | UUID | None = None,
        lane_limit: int | None = 1,
    ) -> None:
        """Put several items into the queue in order, with one round trip to the group for thousands of small items.

        The call behaves like a loop of `put()` calls, and is not atomic. If it raises an error, the error's attribute
        `put` is the number of items that were put before it.

        Args:
            items: An iterable of the items to put.
            block: If false, the call raises `Full` instead of waiting for free space.
            timeout: The maximum number of seconds to wait, for all items together, or None to wait without a limit.
            delay: The time after which each item becomes available, as a number of seconds or a `timedelta`.
            lane: The lane of all the items. See `put()`.
            lane_limit: The maximum number of items of the lane that may run at the same time, or None for no limit.

        Raises:
            Full: The queue has no space for the next item, and `block` is false or the timeout has passed.
            ShutDown: The queue was shut down.
            TypeError: An item cannot be encoded, in which case nothing was put. Or the next item of a `PriorityQueue`
                cannot be compared with the others.
            OutcomeUnknown: The session ended during the call. More items than the error's `put` may have been put.

        """
        with calls.Progress() as progress:
            timer = Timer.of(block, timeout)
            context = CallContext(
                as_delay_us(delay), label=label_of(self._dthreading_kind, None, False, lane, lane_limit)
            )
            if not is_overridden(self, "put", "_put"):
                self._dthreading_impl.put_many(list(items), timer, progress, context.delay_us, context.label)
                return
            try:
                items = list(items)
                context.begin(self)
                for item in items:
                    self.put(item, timer.waits, timer.next_timeout())
                    progress.put += 1
            finally:
                context.queue = None  # ends the context; unlike a call, an assignment cannot be interrupted

    def get_many(self, max_items: int, block: bool = True, timeout: float | None = None) -> list[T]:
        """Remove and return a list of up to `max_items` items, waiting only until there is at least one.

        A shared queue returns at most 4,096 items or 512 KiB in one call, so the list may be shorter than `max_items`
        although more items are waiting.

        Args:
            max_items: The maximum number of items to return.
            block: If false, the call raises `Empty` instead of waiting for the first item.
            timeout: The maximum number of seconds to wait for the first item, or None to wait without a limit.

        Raises:
            Empty: The queue is empty, and `block` is false or the timeout has passed.
            ShutDown: The queue was shut down, and has no items left.
            ItemUnreadable: This process cannot decode one of the items. The error's attribute `items` has the other
                items that were removed, and `payloads` has the bytes of all of them.

        """
        max_items = calls.as_item_count(max_items, "max_items", 1)
        return _get_many(self, max_items, Timer.of(block, timeout), None)

    # --- tasks

    def task(self, block: bool = True, timeout: float | None = None) -> AbstractContextManager[T]:
        """Return a context manager that takes the next item, and marks it as done when the `with` block ends.

        Write `with jobs.task() as item:`, and do not call `task_done()`. If the block raises an exception, or the
        process dies, the item goes back into the queue.

        The block may raise `Postpone` to get the item again later, or `Fail` to move it to the queue `failed`. The
        `with` statement catches these two exceptions. If `task()` blocks are nested, the outermost one does.

        Args:
            block: If false, entering the `with` statement raises `Empty` instead of waiting for an item.
            timeout: The maximum number of seconds to wait for an item, or None to wait without a limit.

        Raises:
            Empty: The block was not entered, because no item arrived in time.
            ShutDown: The block was not entered, because the queue was shut down and has no items left.
            ItemUnreadable: The block was not entered, because this process cannot decode the item. The item has gone
                back into the queue.
            LockLost: The session has ended during the block, so the item will be delivered again. The error is raised
                by changes of shared objects inside the block, and at its end. Such changes also raise it after `fail()`
                has stopped the job.

        """
        return _QueueBlock(self, None, block, timeout)

    def tasks(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> AbstractContextManager[list[T]]:
        """Return a context manager that takes up to `max_items` items as a list, and marks them as done when its block
        ends.

        If the block raises an exception, or the process dies, all the items go back into the queue. `block` and
        `timeout` limit the wait for the first item, as in `get_many()`. The errors are those of `task()`.
        """
        return _QueueBlock(self, operator.index(max_items), block, timeout)

    def attempt(self) -> int:
        """Return the number of the current attempt at the item of the caller's `task()` block, starting at 1.

        In a `tasks()` block, the result is the highest number among the block's items.

        Raises:
            RuntimeError: The caller is not inside a `task()` or `tasks()` block of this queue, or the block's items are
                already done.
            LockLost: The job was stopped.

        """
        return self._dthreading_impl.attempt()

    def task_done(self, n: int = 1) -> None:
        """Mark `n` items that were taken with `get()` or `get_many()` as done.

        The call applies to the items that this thread has taken, or to those of its process if the thread has none. For
        items that this process has taken, it returns without waiting for the group.

        `task_done()` does not say which item it means. So with `redeliver=True`, a thread's items count as done only
        when it has called `task_done()` for all of them. Suppose that a thread takes three items, and calls
        `task_done()` twice. If its process then dies, all three are delivered again.

        Raises:
            LimitExceeded: The queue has `redeliver=True`, and the caller has had another unfinished item at each of
                about 10,000 calls, so none of its items could be marked as done.
            ValueError: The method was called more often than items were put, or inside a `task()` block.
            LockLost: The session in which the items were taken has ended, so they were delivered again or counted as
                lost.

        """
        if n != 1:
            n = calls.as_item_count(n, "n", 0)
        if n:
            self._dthreading_impl.task_done(n)

    def join(self) -> None:
        """Wait until all items that were put into the queue have been processed.

        An item is processed when its `task()` block has ended normally, or `task_done()` was called for it.

        Raises:
            TasksLost: A process has ended with items that it had taken and not marked as done.

        """
        self._dthreading_impl.join()

    @property
    def unfinished_tasks(self) -> int:
        """The number of items that were put and have not been marked as done.

        You can change this number only in a private queue.
        """
        note_step(self._dthreading_impl, MutexStep.COUNT_TASKS)
        return self._dthreading_impl.status().unfinished

    @unfinished_tasks.setter
    def unfinished_tasks(self, count: int) -> None:
        self._dthreading_impl.set_unfinished(operator.index(count))

    # --- inspecting, clearing and retrying. A local queue has no ids and no failed items.

    def state(self, id: str | int | UUID) -> inspection.ItemState | None:
        """Return the state of the job with the given `id`, or None if the queue has no such job.

        The state is `"waiting"`, `"delayed"`, `"running"`, `"done"` or `"failed"`. The queue remembers a job that is
        done only for the time `keep_results`.
        """
        item_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return None if proxy is None else run_blocking(inspection.state, QueueCaller(proxy), item_id)

    def status(self, id: str | int | UUID) -> jobs.JobStatus | None:
        """Return a `JobStatus` for the job with the given `id`, or None if the queue has no such job.

        The status has the job's state, result, error, attempt and lane, all read at the same moment. The queue
        remembers a job that is done only for the time `keep_results`.
        """
        job_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return None if proxy is None else run_blocking(jobs.status, QueueCaller(proxy), job_id)

    def result(self, id: str | int | UUID, timeout: float | None = None) -> Any:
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
        job_id, timer, proxy = encode_name(id, "id"), Timer.of(True, timeout), self._dthreading_impl.if_shared()
        if proxy is None:
            raise KeyError(job_id.decode(errors="surrogatepass"))
        return run_blocking(jobs.result, QueueCaller(proxy), job_id, timer)

    def fail(self, id: str | int | UUID, reason: object = "stopped") -> bool:
        """Move a waiting, delayed or running job to the queue `failed`, and return True if there was such a job.

        The worker of a running job is not interrupted, but its changes of shared objects raise `LockLost` until it
        leaves its `task()` block.

        Args:
            id: The id that was passed to `put()`.
            reason: The reason, which is converted to text and becomes the job's error.

        Raises:
            ValueError: The job is running, and was taken with `get()` instead of `task()`.

        """
        job_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return proxy is not None and run_blocking(jobs.fail, QueueCaller(proxy), job_id, reason)

    def cancel(self, id: str | int | UUID) -> bool:
        """Remove the waiting, delayed or failed job with the given `id`, and return True if there was such a job.

        This method does not affect a job that is running. To stop one, call `fail()`.
        """
        item_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return proxy is not None and run_blocking(inspection.cancel, QueueCaller(proxy), item_id)

    def peek(self, n: int = 1) -> list[T]:
        """Return a list of up to `n` of the next items, without removing them and without waiting for any.

        Raises:
            ItemUnreadable: This process cannot decode one of the items.

        """
        note_step(self._dthreading_impl, MutexStep.READ_ITEMS)
        return self._dthreading_impl.first_items(inspection.as_item_limit(n))

    def peek_failed(self, n: int = 1) -> list[inspection.FailedItem[T]]:
        """Return a list of up to `n` failed items with the details of their last failure, without removing them.

        Each element is a named tuple. Its field `item` is the item, `reason` says why it failed, `when` is the time of
        the failure, and `where` describes the worker's process. If this process cannot decode an item, `item` is an
        `ItemUnreadable` instead.
        """
        max_items, proxy = inspection.as_item_limit(n), self._dthreading_impl.if_shared()
        if proxy is None:
            return []
        return run_blocking(inspection.peek_failed, QueueCaller(_failed_of(self)._dthreading_impl.share()), max_items)

    def clear(self) -> int:
        """Discard the waiting and the delayed items, and return their number.

        Running jobs, kept results and failed items are not affected.
        """
        return self._dthreading_impl.clear()

    def retry_failed(self, n: int | None = None, *, id: str | int | UUID | None = None) -> int:
        """Move items from the queue `failed` back into this queue, and return their number.

        The items are moved even if this queue is full, and their attempts are counted from zero again.

        Args:
            n: The maximum number of items to move, starting with the first. With None, all failed items are moved.
            id: The id of the only job to move, which you pass instead of `n`.

        Raises:
            ShutDown: The queue was shut down, so nothing was moved.

        """
        which, proxy = inspection.as_limit_or_id(n, id), self._dthreading_impl.if_shared()
        if proxy is not None:
            return run_blocking(inspection.retry_failed, QueueCaller(proxy), which)
        if self._dthreading_impl.status().is_shutdown:
            raise ShutDown
        return 0

    # --- size

    @property
    def maxsize(self) -> int:
        """The maximum number of items in the queue, where 0 or less means no limit.

        You can assign to this attribute. A higher value wakes the callers that are waiting in `put()`.
        """
        return self._dthreading_impl.status().maxsize

    @maxsize.setter
    def maxsize(self, value: float) -> None:
        self._dthreading_impl.set_maxsize(as_maxsize(value))

    def resize(self, maxsize: float) -> None:
        """Change the queue's maximum number of items to `maxsize`, for all processes.

        No item is removed, even if the queue has more than `maxsize`.

        The new number overrides the one that programs pass to the constructor. The override ends when a program passes
        a number that the queue has not had before, as after a deploy.
        """
        self._dthreading_impl.resize(as_maxsize(maxsize))

    def qsize(self) -> int:
        """Return the number of items that are waiting in the queue.

        Running items do not count, and neither do items that are waiting for a `delay` or a `retry_delay` to pass.
        """
        return self._dthreading_impl.qsize()

    def empty(self) -> bool:
        """Return True if no item is waiting in the queue, which means that `qsize()` is 0."""
        return not self._dthreading_impl.qsize()

    def full(self) -> bool:
        """Return True if the queue has a `maxsize`, and holds at least that many items, including delayed ones."""
        return self._dthreading_impl.status().is_full

    # --- shutdown

    def shutdown(self, immediate: bool = False) -> None:
        """Shut the queue down for all processes, so that `put()` raises `ShutDown`.

        Workers can still take the remaining items, and `get()` and `task()` raise `ShutDown` once none is left. If
        `immediate` is true, the waiting and the delayed items are discarded instead.
        """
        self._dthreading_impl.shutdown(bool(immediate))

    @property
    def is_shutdown(self) -> bool:  # type: ignore[override]  # writable in the stubs
        """True if the queue was shut down, by any process."""
        return self._dthreading_impl.status().is_shutdown

    # --- the hooks that subclasses may override

    def _init(self, maxsize: int) -> None:
        """Called once, as in the standard library. The implementation has the storage."""

    def _qsize(self) -> int:
        return self._dthreading_impl.qsize()

    def _put(self, item: T) -> None:
        call = _current_call(self)
        call.is_put = self._dthreading_impl.put(item, call.block, call.timeout, call.delay_us, call.label)

    def _get(self) -> T:
        call = _current_call(self)
        call.has_reached_base = True
        return self._dthreading_impl.get(call.block, call.timeout, context_of(self).block)  # type: ignore[no-any-return]

    def __repr__(self) -> str:
        return _describe(self)


BASE_METHODS.update((name, vars(Queue)[name]) for name in ("put", "_put", "get", "_get", "task"))
_PUT: Final = BASE_METHODS["_put"]
_GET: Final = BASE_METHODS["_get"]


def _current_call(queue: Queue[Any]) -> HookCall:
    """Returns the `put` or `get` in progress. A direct call of `_put` or `_get` gets one that waits without limit."""
    refuse_under_mutex(queue._dthreading_impl)
    call = hook_calls.innermost
    return call if call is not None and call.queue is queue else HookCall(queue)


def _get_many[T](queue: Queue[T], max_items: int, timer: Timer, block: Block | None) -> list[T]:
    """Takes up to `max_items` items: in one call, or one by one if a subclass has to see each of them."""
    if not is_overridden(queue, "get", "_get"):
        return queue._dthreading_impl.get_many(max_items, timer, block)
    items: list[T] = []
    context = CallContext(block=block)
    try:
        context.begin(queue)
        items.append(queue.get(timer.waits, timer.next_timeout()))
        with suppress(Empty, ShutDown):
            while len(items) < max_items:
                items.append(queue.get(False, None))
    except BaseException as error:
        if items:  # they have passed through the subclass, so they cannot go back
            vars(error)["items"] = items
        raise
    finally:
        context.queue = None  # as in `put_many`
    return items


class _QueueBlock(TaskBlock):
    """The result of `task` and `tasks`."""

    take = staticmethod(_get_many)


def _describe(queue: Queue[Any] | SimpleQueue[Any]) -> str:
    size = queue._dthreading_impl.size_for_repr()
    return describe(queue, "unknown" if size is None else f"size={size}")


def _checked_options(
    maxsize: float,
    redeliver: bool | None,
    max_deliveries: int | None,
    retry_delay: Duration | None,
    retry_delay_max: Duration | None,
) -> QueueOptions:
    """Checks the arguments of `Queue`, and fills in the defaults."""
    maxsize = as_maxsize(maxsize)
    max_deliveries = plain(max_deliveries)
    if redeliver is None:
        redeliver = config.redelivers()
    if max_deliveries is not None:
        max_deliveries = calls.as_item_count(max_deliveries, "max_deliveries", 1)
    return QueueOptions(maxsize, bool(redeliver), max_deliveries, *as_retry_delays(retry_delay, retry_delay_max))


class LifoQueue(Queue[T], stdlib_compat.LifoQueue[T]):
    """A variant of `Queue` that returns the most recently added item first.

    The arguments `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`,
    `retry_delay_max`, `keep_results` and `serializer` have the same meaning as for `Queue`.
    """

    __module__ = "dthreading.queue"
    _dthreading_kind = "LifoQueue"


class PriorityQueue(Queue[T], stdlib_compat.PriorityQueue[T]):  # type: ignore[type-var]
    """A variant of `Queue` that returns the smallest item first, and equal items in the order in which they were put.

    Items are compared as Python compares them, but only up to their first part that has no order. So `(3, anything)` is
    a valid item. The servers compare the items of a shared queue, and cannot run your code. For an item with its own
    `__lt__`, `put()` therefore raises `TypeError` unless the queue has a `key`.

    The arguments `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`,
    `retry_delay_max`, `keep_results` and `serializer` have the same meaning as for `Queue`.

    Args:
        key: A function that takes an item, and returns the value by which the item is ordered.

    """

    __module__ = "dthreading.queue"
    _dthreading_kind = "PriorityQueue"

    @named_by_keyword
    def __init__(
        self,
        maxsize: float = ZERO,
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
        if key is not None:
            self._dthreading_key = key
        super().__init__(
            maxsize,
            name=name,
            private=private,
            temporary=temporary,
            redeliver=redeliver,
            max_deliveries=max_deliveries,
            retry_delay=retry_delay,
            retry_delay_max=retry_delay_max,
            keep_results=keep_results,
            serializer=serializer,
        )


class SimpleQueue(ProxyHandle, stdlib_compat.SimpleQueue[T]):  # type: ignore[misc]
    """An unbounded first-in, first-out queue like `queue.SimpleQueue`, which can be shared by processes.

    It does not track unfinished items, so it has no `task()`, `task_done()` or `join()`.

    `put()` is reentrant, so a finalizer or a signal handler may call it while it interrupts another `put()`. The
    interrupted call then sends the new item after its own.

    Args:
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.
        serializer: An object with `dumps` and `loads`, such as the module `json`, that encodes the items instead of
            msgpack and pickle.

    """

    __module__ = "dthreading.queue"
    _dthreading_kind = "SimpleQueue"
    _dthreading_proxy = SharedSimpleQueue
    _dthreading_impl: LocalSimpleQueue | SharedSimpleQueue

    @named_by_keyword
    def __init__(
        self,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        serializer: Serializer | None = None,
    ) -> None:
        chosen = choose_name(self, name, private, temporary)
        self._dthreading_impl = (
            LocalSimpleQueue(self, chosen) if starts_local(self, chosen) else make_proxy(self, chosen)
        )
        self._dthreading_impl.serializer = serializer

    def put(self, item: T, block: bool = True, timeout: float | None = None) -> None:  # noqa: ARG002
        """Put `item` into the queue, which always has free space.

        `block` and `timeout` are ignored, and exist only for compatibility with `Queue.put()`.
        """
        self._dthreading_impl.put(item)

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        """Remove and return the next item, waiting for one if the queue is empty.

        Args:
            block: If false, the call raises `Empty` instead of waiting for an item.
            timeout: The maximum number of seconds to wait for an item, or None to wait without a limit.

        Raises:
            Empty: The queue is empty, and `block` is false or the timeout has passed.
            GroupUnreachable: No server answered for one lease, or for `timeout` seconds if that is longer. A call
                without a time limit keeps waiting through an outage instead.
            ItemUnreadable: The item was removed, but this process cannot decode it. The error's `payload` has its
                bytes.

        """
        return self._dthreading_impl.get(block, timeout)  # type: ignore[no-any-return]

    def put_nowait(self, item: T) -> None:
        """Put `item` into the queue, exactly as `put()` does."""
        self.put(item)

    def get_nowait(self) -> T:
        """Remove and return the next item, or raise `Empty` if the queue has none."""
        return self.get(block=False)

    def qsize(self) -> int:
        """Return the number of items in the queue."""
        return self._dthreading_impl.qsize()

    def empty(self) -> bool:
        """Return True if the queue has no items."""
        return not self.qsize()

    def __repr__(self) -> str:
        return _describe(self)


@overload
def task_from[T](
    *queues: Queue[T], block: bool = True, timeout: float | None = None
) -> AbstractContextManager[tuple[Queue[T], T]]: ...
@overload  # for queues of different item types
def task_from(
    *queues: Queue[Any], block: bool = True, timeout: float | None = None
) -> AbstractContextManager[tuple[Queue[Any], Any]]: ...
def task_from[T](
    *queues: Queue[T], block: bool = True, timeout: float | None = None
) -> AbstractContextManager[tuple[Queue[T], T]]:
    """Return a context manager like `Queue.task()` that takes an item from the first of several queues that has one.

    Write `with task_from(high, low) as (source, item):`, where `source` is the queue that the item came from. If all
    the queues are empty, the call waits at all of them, and takes the first item that arrives. A private queue is moved
    to the group.

    Args:
        *queues: The queues, starting with the one that has the highest priority.
        block: If false, entering the `with` statement raises `Empty` instead of waiting for an item.
        timeout: The maximum number of seconds to wait for an item, or None to wait without a limit.

    Raises:
        Empty: The block was not entered, because no item arrived in time.
        ShutDown: The block was not entered, because all the queues were shut down and have no items left.
        TypeError: A queue is a `SimpleQueue`, or its class overrides `get`, `_get` or `task`.
        LimitExceeded: More than 64 queues (`QUEUES_MAX`) were passed.
        WrongGroup: The block was not entered, because the queues belong to different groups.

    """
    check_queues(queues, Queue, lambda queue: is_overridden(queue, "get", "_get", "task"))
    return _SeveralQueuesBlock(SeveralQueues(queues), None, block, timeout)


class _SeveralQueuesBlock(TaskBlock):
    """The result of `task_from`."""

    take = staticmethod(lambda several, _max_items, timer, block: run_blocking(several.take, block.owner, timer, block))

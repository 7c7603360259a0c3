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
    """`queue.Queue` for all processes that use the group. Items come out in the order in which they were put.

    A named queue that exists keeps its `maxsize`, `redeliver`, `max_deliveries`, delays and `keep_results` where they
    are left out. A duration is a number of seconds or a `timedelta`.

    Args:
        maxsize: the largest number of items that it holds, or 0 for no limit. It may be assigned later.
        name: as for `dthreading.Lock`.
        private: as for `dthreading.Lock`.
        temporary: as for `dthreading.Lock`.
        redeliver: if true, an item from `get` goes back to the queue when its process ends before `task_done`. The
            default is `DTHREADING_REDELIVER`, or else False. The items of `task` and `tasks` always go back.
        max_deliveries: an item that has come back from this many deliveries moves to `failed`. None means no limit.
        retry_delay: an item that comes back is held back for this many seconds, and twice as long each further time.
            Up to a quarter is added as jitter. With 0 it comes back at once. With None it does so too, but
            without `max_deliveries` it waits from its third failure on, for a second at first.
        retry_delay_max: the longest that it is held back. None means 300 seconds, or `retry_delay` if that is longer.
        keep_results: for at least this many seconds, it keeps the id and the result of a job that is done. Meanwhile
            a put with that id is a duplicate. With None it keeps neither.
        serializer: an object whose `dumps` and `loads` turn items into bytes and back, in place of msgpack and pickle.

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
    """The items that have met `Fail` or used up `max_deliveries`: a `Queue` named as this one, with ".failed"."""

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
        """Put `item` into the queue. If it is full and `block` is true, wait for room, for `timeout` seconds at most.

        With a `delay`, the item becomes available so many seconds later. Until then it counts for `maxsize` and
        `join`, but not for `qsize`.

        With an `id` or a `lane`, it returns whether the item was put. Both are strings, ints or UUIDs, and 7 equals
        "7".
        While an item with that `id` is waiting, delayed or running, nothing is put. With `replace`, the new item takes
        the place of that one, or runs after it. An id is free once its item is done and `keep_results` has passed.

        The items of one `lane` start in order, while fewer than `lane_limit` of them are under way; None means no
        limit. Lanes take turns. Their items must be taken by `task` or `tasks`, unless the queue has `redeliver=True`.

        Raises:
            Full: there was no room, or not in time.
            ShutDown: the queue was shut down.
            TypeError: the item cannot be sent, or a LifoQueue or PriorityQueue was given a lane. Nothing was put.
            OutcomeUnknown: the session ended during the call; the item was put once or not at all.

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
        """Take the next item out. If there is none and `block` is true, wait, for `timeout` seconds at most.

        Raises:
            Empty: there was none, or not in time.
            GroupUnreachable: no replica answered for one lease, or for the timeout if that is longer. A call
                that waits without limit also waits through an outage.
            ShutDown: the queue was shut down and is empty.
            ItemUnreadable: the item was taken and cannot be decoded here; the error has its bytes.
            ValueError: the queue has items in lanes, and not `redeliver=True`. Use `task`.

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
        """Put `item` into the queue without waiting. Raises `Full` if there is no room."""
        self.put(item, block=False)

    def get_nowait(self) -> T:
        """Take the next item out without waiting. Raises `Empty` if there is none."""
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
        """Put several items in order, as a loop of `put` would, but with one round trip for thousands.

        This is not a transaction. The attribute `put` of any error says how many of the first items were put.

        Args:
            items: an iterable of the items.
            block: if false, raise `Full` instead of waiting for room.
            timeout: the most seconds to wait, for all items together; None for no limit.
            delay: the items become available so many seconds after they were put.
            lane: the lane of all items, as for `put`.
            lane_limit: as for `put`.

        Raises:
            Full: there was no room for the next item, or not in time.
            ShutDown: the queue was shut down.
            TypeError: an item cannot be sent, and nothing was put; or the next item's priority cannot be compared.
            OutcomeUnknown: the session ended during the call; some more items may have been put.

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
        """Wait for one item, and return a list of it and the items that are queued behind it, `max_items` at most.

        `block` and `timeout` apply to the first item, as in `get`. A shared queue hands out at most 4,096 items or 512
        KiB at a time, so the list may be shorter although more items are queued.

        Raises:
            Empty: there was none, or not in time.
            ShutDown: the queue was shut down and is empty.
            ItemUnreadable: an item cannot be decoded here. The error's `items` are the others that were taken, and its
                `payloads` the bytes of all.

        """
        max_items = calls.as_item_count(max_items, "max_items", 1)
        return _get_many(self, max_items, Timer.of(block, timeout), None)

    # --- tasks

    def task(self, block: bool = True, timeout: float | None = None) -> AbstractContextManager[T]:
        """Take one item for a `with` block, and mark exactly that item as done when the block ends.

        If the block raises, or the process dies, the item goes back to the queue. `block` and `timeout` limit the wait
        for the item, as in `get`. The block may raise `Postpone` or `Fail`, which the outermost block suppresses.

        Raises:
            Empty: on entry, if there was no item in time.
            ShutDown: on entry, if the queue was shut down and is empty.
            ItemUnreadable: on entry, if the item cannot be decoded here. It has gone back to the queue.
            LockLost: at a change inside the block, and at its end, if the session has ended meanwhile.
                The item will be delivered again. After `fail` has stopped the job, changes raise this too.

        """
        return _QueueBlock(self, None, block, timeout)

    def tasks(
        self, max_items: int, block: bool = True, timeout: float | None = None
    ) -> AbstractContextManager[list[T]]:
        """Take a list of items for a `with` block, as `task` takes one. All of them are done, or all go back.

        `max_items`, `block` and `timeout` are as for `get_many`.
        """
        return _QueueBlock(self, operator.index(max_items), block, timeout)

    def attempt(self) -> int:
        """Inside `with task()`: which delivery of the item this is, counted from 1. For `tasks`, the highest.

        Raises:
            RuntimeError: the caller is not inside an unfinished block of this queue.
            LockLost: the job was stopped.

        """
        return self._dthreading_impl.attempt()

    def task_done(self, n: int = 1) -> None:
        """Mark `n` fetched items as processed: this thread's, else this process's. If this process fetched them, the
        call does not wait for an answer.

        With `redeliver=True`, the items of a caller that has several count as done only once all of them are.

        Raises:
            LimitExceeded: with `redeliver=True`, the caller has had another item at each of 10,000 calls.
            ValueError: it was called more often than items were put, or inside `with task()`.
            LockLost: the session that fetched the items has ended, and they were redelivered or counted as lost.

        """
        if n != 1:
            n = calls.as_item_count(n, "n", 0)
        if n:
            self._dthreading_impl.task_done(n)

    def join(self) -> None:
        """Wait until `task_done` was called for every item that was put.

        Raises:
            TasksLost: a process ended with items that it had fetched and not marked as done.

        """
        self._dthreading_impl.join()

    @property
    def unfinished_tasks(self) -> int:
        """How many items were put and not marked as done. Only a private queue's count can be changed."""
        note_step(self._dthreading_impl, MutexStep.COUNT_TASKS)
        return self._dthreading_impl.status().unfinished

    @unfinished_tasks.setter
    def unfinished_tasks(self, count: int) -> None:
        self._dthreading_impl.set_unfinished(operator.index(count))

    # --- inspecting, clearing and retrying. A local queue has no ids and no failed items.

    def state(self, id: str | int | UUID) -> inspection.ItemState | None:
        """Whether the item with that `id` is "waiting", "delayed", "running", "done" or "failed". Otherwise None."""
        item_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return None if proxy is None else run_blocking(inspection.state, QueueCaller(proxy), item_id)

    def status(self, id: str | int | UUID) -> jobs.JobStatus | None:
        """Return the state, result, error, attempt and lane of the job with that `id`, or None if there is none.

        All of them are read at one moment. A job that is done has a status only for `keep_results` seconds.
        """
        job_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return None if proxy is None else run_blocking(jobs.status, QueueCaller(proxy), job_id)

    def result(self, id: str | int | UUID, timeout: float | None = None) -> Any:
        """Wait until the job with that `id` is done, also through its retries, and return its result.

        Raises:
            JobFailed: the job has moved to `failed`. The message is its last error.
            ResultLost: the job is done, but its result could not be kept.
            KeyError: there is no such job. It was never put, was cancelled, or has expired.
            TimeoutError: the job has not ended within `timeout` seconds.
            ValueError: the job is unfinished, and the queue has no `keep_results`.

        """
        job_id, timer, proxy = encode_name(id, "id"), Timer.of(True, timeout), self._dthreading_impl.if_shared()
        if proxy is None:
            raise KeyError(job_id.decode(errors="surrogatepass"))
        return run_blocking(jobs.result, QueueCaller(proxy), job_id, timer)

    def fail(self, id: str | int | UUID, reason: object = "stopped") -> bool:
        """Move the waiting, delayed or running job with that `id` to `failed`, and return whether there was one.

        `reason` becomes the job's error, as text. The worker of a running job is not interrupted, but its changes of
        shared objects raise `LockLost` until it leaves its block.

        Raises:
            ValueError: the job was taken with `get`, and not with `task`.

        """
        job_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return proxy is not None and run_blocking(jobs.fail, QueueCaller(proxy), job_id, reason)

    def cancel(self, id: str | int | UUID) -> bool:
        """Remove the waiting, delayed or failed item with that `id`, and return whether there was one."""
        item_id, proxy = encode_name(id, "id"), self._dthreading_impl.if_shared()
        return proxy is not None and run_blocking(inspection.cancel, QueueCaller(proxy), item_id)

    def peek(self, n: int = 1) -> list[T]:
        """The next `n` items that `get` would return, without taking them. It never waits for an item.

        Raises:
            ItemUnreadable: an item cannot be decoded here.

        """
        note_step(self._dthreading_impl, MutexStep.READ_ITEMS)
        return self._dthreading_impl.first_items(inspection.as_item_limit(n))

    def peek_failed(self, n: int = 1) -> list[inspection.FailedItem[T]]:
        """As `failed.peek(n)`, but each result is a named tuple of the `item`, and of the `reason` why, `when` and
        `where` it last came back. An item that cannot be decoded is replaced by its `ItemUnreadable`.
        """
        max_items, proxy = inspection.as_item_limit(n), self._dthreading_impl.if_shared()
        if proxy is None:
            return []
        return run_blocking(inspection.peek_failed, QueueCaller(_failed_of(self)._dthreading_impl.share()), max_items)

    def clear(self) -> int:
        """Discard the waiting and the delayed items, and return how many. Workers keep theirs, and go on."""
        return self._dthreading_impl.clear()

    def retry_failed(self, n: int | None = None, *, id: str | int | UUID | None = None) -> int:
        """Move the first `n` items of `failed`, or all, back into the queue, even if it is full. Return how many.

        With an `id` in the place of `n`, move only that job, and return 1 or 0.

        Raises:
            ShutDown: the queue was shut down. Nothing has moved.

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
        """The most items it holds; 0 or less for no limit. Raising it wakes waiting putters."""
        return self._dthreading_impl.status().maxsize

    @maxsize.setter
    def maxsize(self, value: float) -> None:
        self._dthreading_impl.set_maxsize(as_maxsize(value))

    def resize(self, maxsize: float) -> None:
        """Set `maxsize` for all programs. A constructor that passes a new number ends this; an earlier one does not.

        Items stay, even if there are more than `maxsize`.
        """
        self._dthreading_impl.resize(as_maxsize(maxsize))

    def qsize(self) -> int:
        """The number of items at this moment, without the delayed ones."""
        return self._dthreading_impl.qsize()

    def empty(self) -> bool:
        """Whether it has no items at this moment."""
        return not self._dthreading_impl.qsize()

    def full(self) -> bool:
        """Whether it has `maxsize` items or more at this moment, with the delayed ones."""
        return self._dthreading_impl.status().is_full

    # --- shutdown

    def shutdown(self, immediate: bool = False) -> None:
        """Refuse further puts from all processes, and gets once it is empty. `immediate` also drops the items."""
        self._dthreading_impl.shutdown(bool(immediate))

    @property
    def is_shutdown(self) -> bool:  # type: ignore[override]  # writable in the stubs
        """Whether it was shut down."""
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
    """A `Queue` that hands out the newest item first.

    `maxsize`, `name`, `private`, `temporary`, `redeliver`, `max_deliveries`, `retry_delay`, `retry_delay_max`,
    `keep_results` and `serializer` are as for `Queue`.
    """

    __module__ = "dthreading.queue"
    _dthreading_kind = "LifoQueue"


class PriorityQueue(Queue[T], stdlib_compat.PriorityQueue[T]):  # type: ignore[type-var]
    """The smallest first; ties keep their arrival order.

    An item is ordered as Python orders it, up to the first part that has no order: `(3, anything)` works. The servers
    compare, and run no code of yours: an item with its own `__lt__` raises TypeError at `put`, and needs `key=`.

    Args:
        maxsize: as for `Queue`.
        name: as for `Queue`.
        private: as for `Queue`.
        temporary: as for `Queue`.
        redeliver: as for `Queue`.
        max_deliveries: as for `Queue`.
        retry_delay: as for `Queue`.
        retry_delay_max: as for `Queue`.
        keep_results: as for `Queue`.
        serializer: as for `Queue`.
        key: returns the value by which an item is ordered.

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
    """First in, first out, without limit and without tasks.

    put() may be called in the middle of itself, by a finalizer or a signal handler: then it leaves the item to the put
    that it interrupted, which sends it after its own.

    Args:
        name: as for `dthreading.Lock`.
        private: as for `dthreading.Lock`.
        temporary: as for `dthreading.Lock`.
        serializer: as for `Queue`.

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
        """Put `item` into the queue. It never waits for room; `block` and `timeout` exist for compatibility."""
        self._dthreading_impl.put(item)

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        """Take the next item out. `block`, `timeout` and the errors are as for `Queue.get`."""
        return self._dthreading_impl.get(block, timeout)  # type: ignore[no-any-return]

    def put_nowait(self, item: T) -> None:
        """Put `item` into the queue. This is the same as `put`."""
        self.put(item)

    def get_nowait(self) -> T:
        """Take the next item out without waiting. Raises `Empty` if there is none."""
        return self.get(block=False)

    def qsize(self) -> int:
        """The number of items at this moment."""
        return self._dthreading_impl.qsize()

    def empty(self) -> bool:
        """Whether it has no items at this moment."""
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
    """As `Queue.task`, for the first of the `queues` that has an item. The block gets that queue and the item.

    If all are empty, it waits at all of them, and takes the first item that arrives. `block` and `timeout` limit that
    wait, as in `Queue.get`. A private queue becomes shared.

    Raises:
        Empty: on entry, if there was no item in time.
        ShutDown: on entry, if all queues were shut down and are empty.
        TypeError: a queue is a SimpleQueue, or its class overrides `get`, `_get` or `task`.
        LimitExceeded: there are more than 64 queues (`QUEUES_MAX`).
        WrongGroup: on entry, if the queues are in different groups.

    """
    check_queues(queues, Queue, lambda queue: is_overridden(queue, "get", "_get", "task"))
    return _SeveralQueuesBlock(SeveralQueues(queues), None, block, timeout)


class _SeveralQueuesBlock(TaskBlock):
    """The result of `task_from`."""

    take = staticmethod(lambda several, _max_items, timer, block: run_blocking(several.take, block.owner, timer, block))

# SPDX-License-Identifier: Apache-2.0
"""Adds batches, delayed items and `async with task()` blocks to the queues for coroutines.

asyncio's own queue has none of these. For a private queue, `AsyncBacklog` therefore holds the delayed items and those
of open blocks, and `QueueStorage` reaches into asyncio's container to insert them.

`put_many` and `get_many` serve private and shared queues. A shared queue handles a whole batch in few calls. A private
queue, and a subclass that overrides `put` or `get`, pass each item through those methods. A private queue may become
shared during any await, so `is_local` is tested again after each one.

`AsyncTaskBlock` is the context manager of a block. It also cancels the task inside the block if the session is lost.
"""

# ruff: noqa: SLF001 - the state of asyncio's queues is only in their private fields

import asyncio
import contextlib
import functools
import heapq
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from types import FrameType
from typing import Any, ClassVar, Final, NamedTuple, Protocol
from uuid import UUID

from dthreading._client.handles.async_private import overrides
from dthreading._client.handles.durations import Duration
from dthreading._client.holds.async_cancellation import CancelledByLoss, statement_frame
from dthreading._client.holds.async_grants import running_task, task_token
from dthreading._client.queues import calls, task_statement
from dthreading._client.queues.arguments import as_delay_us, as_retry_delays, label_of
from dthreading._client.queues.calls import Timer
from dthreading._client.queues.private_backlog import LocalBacklog, Unplaceable
from dthreading._client.queues.subclass_context import CallContext, context_of
from dthreading._client.queues.tasks import Block, decision_in
from dthreading._client.session.calls import OWN_GROUP
from dthreading._client.transport import event_loops
from dthreading.errors import DThreadingError, LockLost
from dthreading.wire.kinds.queue_items import WireLabel


class QueueInterface(Protocol):
    """The members of a queue of `dthreading.asyncio` that are used here. That class's module imports this one."""

    _dthreading_kind: ClassVar[str]
    _dthreading_impl: Any

    async def put(self, item: object) -> object: ...
    async def get(self) -> object: ...
    def put_nowait(self, item: object) -> None: ...
    def get_nowait(self) -> object: ...
    def qsize(self) -> int: ...
    def empty(self) -> bool: ...
    def full(self) -> bool: ...
    def _dthreading_share(self) -> Any: ...

    # --- the internals of `asyncio.Queue`

    _queue: Any
    """A deque or a list, unless a subclass stores its items in its own way."""
    _getters: deque[asyncio.Future[None]]
    _unfinished_tasks: int
    _finished: asyncio.Event

    def _put(self, item: object) -> None: ...
    def _get(self) -> object: ...
    def _get_loop(self) -> asyncio.AbstractEventLoop: ...
    def _wakeup_next(self, waiters: deque[asyncio.Future[None]]) -> None: ...


# --- the container of a private queue


class QueueStorage:
    """Direct access to the container in which a private queue stores its items.

    asyncio can neither show the next items nor return one to the head of its queue. Both depend on the kind of queue,
    and on whether a subclass stores its items in its own way. The container is looked up at each use, since a subclass
    may replace it.
    """

    def __init__(self, queue: QueueInterface) -> None:
        self._owner = queue

    @property
    def has_own_storage(self) -> bool:
        """Whether a subclass keeps its items in another attribute than `_queue`, and so counts them itself."""
        return "_queue" not in vars(self._owner)

    @property
    def has_known_order(self) -> bool:
        """Whether the container has the type that `in_order` expects."""
        return isinstance(self._owner._queue, _LAYOUTS[self._owner._dthreading_kind].container)

    def in_order(self, max_items: int) -> Iterable[object]:
        """Returns the items in the order of their delivery: at least the first `max_items`."""
        return _LAYOUTS[self._owner._dthreading_kind].in_order(self._owner._queue, max_items)

    def inserter(self, *, is_new: bool) -> Callable[[object], object] | None:
        """Returns the function that adds a new item as `_put` would, or returns an item to where `_get` took it.

        The result is None if a subclass has its own version of that method, or its own type of container.
        """
        cls = type(self._owner)
        items = self._owner._queue
        for layout in _LAYOUTS.values():  # by container and hook, which a subclass may take from another kind
            if type(items) is layout.container:
                if is_new and cls._put is layout.put_hook:
                    return partial(layout.add, items)
                if not is_new and cls._get is layout.get_hook:
                    return partial(layout.put_back, items)
        return None

    def tail(self, default: deque[object]) -> deque[object]:
        """Returns the deque for items that must go behind all others: a FIFO queue's container, and else `default`."""
        items = self._owner._queue
        if isinstance(items, deque):
            return items
        return default

    def put_by_hook(self, item: object) -> None:
        """Inserts a delayed item through a subclass's `_put`.

        Any error becomes `Unplaceable`, since the caller of `put` has already returned and the item must not be lost.
        """
        try:
            self._owner._put(item)
        except Exception as error:
            raise Unplaceable from error


def _push_if_comparable(heap: list[Any], item: Any) -> None:
    """Pushes an item onto the heap, or raises `Unplaceable` and changes nothing if it cannot be compared.

    `heappush` alone would leave the item in the heap when a comparison fails.
    """
    position = len(heap)
    try:
        while position:  # makes the comparisons of `heappush` in advance
            parent = (position - 1) // 2
            if not item < heap[parent]:
                break
            position = parent
    except Exception as error:  # it is the item's own `__lt__`; NumPy's arrays cause a ValueError
        raise Unplaceable from error
    # No signal handler runs between map() and this body, so Ctrl-C cannot make a successful push look failed.
    for _ in map(heapq.heappush, [heap], [item]):  # noqa: B912
        return


class _Layout(NamedTuple):
    """How one kind of asyncio's queues stores its items. The last three functions take the container first."""

    container: type
    put_hook: object
    get_hook: object
    add: Callable[[Any, object], object]
    put_back: Callable[[Any, object], object]
    in_order: Callable[[Any, int], Iterable[object]]


_LAYOUTS: Final = {
    "Queue": _Layout(
        deque,
        asyncio.Queue._put,
        asyncio.Queue._get,
        add=deque.append,
        put_back=deque.appendleft,
        in_order=lambda items, _: items,
    ),
    "LifoQueue": _Layout(
        list,
        asyncio.LifoQueue._put,
        asyncio.LifoQueue._get,
        add=list.append,
        put_back=list.append,
        in_order=lambda items, _: reversed(items),
    ),
    "PriorityQueue": _Layout(
        list,
        asyncio.PriorityQueue._put,
        asyncio.PriorityQueue._get,
        add=_push_if_comparable,
        put_back=_push_if_comparable,
        in_order=lambda items, n: heapq.nsmallest(n, items),
    ),
}


# --- the backlog of a private queue


def backlog_of(queue: QueueInterface) -> AsyncBacklog:
    """Returns the backlog of a private queue, and makes it at its first use."""
    backlog: AsyncBacklog | None = queue._dthreading_impl.backlog
    if backlog is None:
        backlog = AsyncBacklog(queue)
        queue._dthreading_impl.backlog = backlog
    return backlog


class _LoopTimer(NamedTuple):
    loop: asyncio.AbstractEventLoop
    handle: asyncio.TimerHandle


class AsyncBacklog(LocalBacklog):
    """The delayed items of a private queue, and those inside its `async with task()` blocks.

    `LocalBacklog` decides when such items enter the queue. This class inserts them into asyncio's storage, and runs the
    timer for delays. Items are delivered from three places, in this order: `head`, the queue's own storage, and
    `unplaceable`, which has the items that must go behind all others when the storage cannot express that.
    """

    caller = staticmethod(task_token)
    """Returns the token of the calling task. It is here for `async_public.py`, which imports the client lazily."""

    def __init__(self, queue: QueueInterface) -> None:
        self._local = queue._dthreading_impl
        options = self._local.options
        self._owner = queue
        self._storage = QueueStorage(queue)
        delays = as_retry_delays(options["retry_delay"], options["retry_delay_max"])
        if self._storage.has_own_storage and delays.first_s is None:
            delays = delays._replace(first_s=0)  # such a subclass's `empty` would not count an item in its backoff
        super().__init__(delays)
        self.head: deque[object] = deque()
        """Items that bypass `_put` and `_get`: those that came back to a subclass's storage, or from a failed pop."""
        self._timer: _LoopTimer | None = None
        """The latest timer for delayed items, and the loop in which it was set."""
        self._took_unplaceable = False
        """Whether the last item that `take` returned came from `unplaceable`."""

    # --- the hooks of `LocalBacklog`, which documents them

    def _insertion_points(self, *, is_new: bool) -> tuple[Callable[[object], object], deque[object]]:
        if self.head and not is_new:  # an item that comes back was taken before those
            return self.head.appendleft, self.unplaceable
        if add := self._storage.inserter(is_new=is_new):
            return add, self._storage.tail(default=self.unplaceable)
        # A subclass stores its items in its own way.
        if is_new:
            return self._storage.put_by_hook, self.unplaceable
        return self.head.appendleft, self.unplaceable

    def _place(self, entries: list[object], returns: Sequence[int], *, is_new: bool) -> None:
        super()._place(entries, returns, is_new=is_new)
        if not is_new and self._storage.has_own_storage:
            # Such a subclass would not count the items in `head` or `unplaceable`, so they go through its `_put`.
            while self.head or self.unplaceable:
                source = self.head or self.unplaceable
                self._owner._put(source[0])
                del source[0]

    def _wake_getters(self, n: int) -> None:
        for _ in range(min(n, len(self._owner._getters))):
            self._owner._wakeup_next(self._owner._getters)

    def _reschedule(self) -> None:
        self._set_timer(0)  # the new entry is not in `delayed` yet, so the callback computes the real delay

    def finish(self, n: int) -> None:
        self._local.finish(self._owner, n)

    # --- taking items

    def ready_count(self) -> int:
        """Returns the queue's size without the items that are in their backoff."""
        return self._owner.qsize() - self.backoffs

    def has_ready_item(self) -> bool:
        """Returns whether a getter can have an item without ending a backoff."""
        return self.ready_count() > 0 if self.backoffs else not self._owner.empty()

    def end_backoff_if_idle(self) -> bool:
        """Calls `end_backoff` unless an item is ready, and returns whether that has queued one."""
        return not self.has_ready_item() and self.end_backoff()

    async def get(self) -> Any:
        """Waits as asyncio's `get` does, but also through a backoff, and after a shutdown for items that may come."""
        queue = self._owner
        while queue._dthreading_impl.is_local and not self.has_ready_item():
            if self._local.is_shutdown and not self.expects_items():
                break
            loop = asyncio.get_running_loop() if self._local.is_shutdown else queue._get_loop()
            getter = loop.create_future()
            queue._getters.append(getter)
            try:
                await getter
            except BaseException:
                getter.cancel()
                with suppress(ValueError):
                    queue._getters.remove(getter)
                if not getter.cancelled():
                    self._wake_getters(1)  # passes on the wake-up that this getter has received
                raise
        if self._local.is_shutdown:
            self._wake_getters(1)  # the next getter has to check for itself whether to go on waiting
        return queue.get_nowait()

    def take(self) -> Any:
        """Removes and returns the next item of a queue that is not empty, and records it in the caller's block."""
        block = context_of(self._owner).block
        taken = []  # has the item from the moment it leaves the queue, so that it can go back after an interrupt
        if block is not None:
            taken = self.blocks.setdefault(block, [])
        # Unplaceable items are delivered only when the queue has no others.
        self._took_unplaceable = bool(self.unplaceable) and len(self.unplaceable) == self.ready_count()
        source = self.unplaceable if self._took_unplaceable else self.head
        # Neither popleft() nor append() is used: an interrupt can follow any call, and would lose the item.
        if source:
            item = source[0]
            del source[0]
        else:
            item = self._local.pop(self._owner)
        taken += (item,)
        try:
            if self.returned_by_id:
                self.note_taken([item], block)
        except BaseException:  # an interrupt
            if block is None:  # a block returns its items when it ends
                self.take_back(taken)
            raise
        return item

    def recover_from_failed_pop(self, item: object) -> None:
        """Keeps the item for the next get, after `heappop` has removed it and then failed to compare two others."""
        self.head.append(item)  # in the heap, it would make every get fail in the same way
        self._wake_getters(1)
        with suppress(Exception):  # the caller raises the first error
            heapq.heapify(self._owner._queue)

    def rest_of_batch(self) -> int:
        """Returns how many more items may join the batch of the item that was just taken.

        Each waiting getter is left an equal share, and a batch never mixes unplaceable items with others. The caller
        must not have awaited since its `take`.
        """
        size = self.ready_count()
        share = size // (1 + self._local.getters)
        if self._took_unplaceable:
            return min(share, len(self.unplaceable))
        return min(share, size - len(self.unplaceable))

    def next_items(self, max_items: int) -> Iterable[object]:
        """Returns at least the first `max_items` items in the order of their delivery, without the unplaceable ones."""
        return chain(self.head, self._storage.in_order(max_items))

    def peek(self, max_items: int) -> list[Any]:
        """Returns up to `max_items` items in the order of their delivery, without removing them."""
        queue = self._owner
        if not self._storage.has_known_order:
            raise TypeError(f"{type(queue).__qualname__} stores its items in its own way, so it needs its own peek()")
        self.refresh()
        return list(islice(chain(self.next_items(max_items), self.unplaceable, self.in_backoff()), max_items))

    def end_block(self, block: Block, *, is_done: bool) -> None:
        block.forget()  # a failed attempt to share the queue may have registered the block
        super().end_block(block, is_done=is_done)
        if self._local.is_shutdown:
            self._wake_getters(1)  # if no item is to come, each getter wakes the next

    # --- delays

    def delay(self, item: object, delay_us: int) -> None:
        """Implements `put_nowait` for an item with a delay."""
        queue = self._owner
        if queue.full():
            raise asyncio.QueueFull
        try:
            row = self.prepare_row(item, delay_us)
            # No signal handler runs between map() and this body, so the item is never left uncounted.
            for _ in map(heapq.heappush, [self.delayed], [row]):  # noqa: B912
                queue._unfinished_tasks += 1
        finally:
            if queue._unfinished_tasks:
                queue._finished.clear()

    def refresh(self) -> None:
        """Queues the delayed items that are due, and moves the timer to the running loop.

        The loop in which the items were put may have ended since.
        """
        if not self.delayed:
            return
        is_timed_here = self._timer is not None and self._timer.loop is asyncio._get_running_loop()
        if not is_timed_here or self.is_due():
            # The timer is set first. A subclass's `_put` may read the size, which would otherwise recurse.
            self._reschedule()
            self._queue_due_and_reschedule()

    def refresh_if_stalled(self) -> None:
        """Calls `refresh` if no open loop has the timer.

        This is for reading the size, which any thread may do, and which must not take the timer from its loop.
        """
        if self._timer is not None and not self._timer.loop.is_closed():
            return
        if asyncio._get_running_loop() is not None:
            self.refresh()

    def _set_timer(self, seconds: float) -> None:
        """Replaces the timer with one that fires after `seconds` in the running loop, if there is such a loop."""
        former = self._timer
        self._timer = None
        loop = asyncio._get_running_loop()
        if loop is not None:
            self._timer = _LoopTimer(loop, loop.call_later(seconds, self._queue_due_and_reschedule))
        if former is not None:
            former.handle.cancel()

    def _queue_due_and_reschedule(self) -> None:
        """Queues the delayed items that are due, and sets the timer for the next one."""
        if not self._owner._dthreading_impl.is_local:  # the group has its delayed items now
            self.delayed.clear()
            return
        try:
            self.queue_due_entries()
        finally:
            if (seconds := self.until_due(None)) is not None:
                self._set_timer(seconds)
        if self._local.is_shutdown:  # each getter looks again whether an item is still to come
            self._wake_getters(len(self._owner._getters))


# --- batches


async def _with_timeout(timer: Timer, timeout_error: type[Exception], steps: Callable[[], Awaitable[None]]) -> None:
    """Awaits the steps, and raises `timeout_error` when the time is up."""
    timeout = asyncio.timeout(timer.next_timeout())
    try:
        async with timeout:
            await steps()
    except TimeoutError:
        if timeout.expired():  # otherwise the steps have raised a TimeoutError of their own
            raise timeout_error from None
        raise


async def put_each(
    queue: QueueInterface,
    put: Callable[[object], Awaitable[None]],
    items: Iterable[object],
    delay_us: int,
    label: WireLabel | None = None,
) -> None:
    """Awaits `put(item)` for each item. Whatever those calls put into `queue` has that delay and label."""
    context = CallContext(delay_us, label=label)
    try:
        if delay_us and queue._dthreading_impl.is_local:
            backlog_of(queue)  # creates the backlog, without which `put` would ignore the delay
        context.begin(queue)
        for item in items:
            await put(item)
    finally:
        context.queue = None  # ends the context; unlike a call, an assignment cannot be interrupted


async def put_many(
    queue: QueueInterface,
    items: Iterable[object],
    waits: bool,
    seconds: float | None,
    delay: Duration | None,
    lane: tuple[str | int | UUID | None, int | None],
) -> None:
    """Implements `Queue.put_many`, with the timeout `seconds`: in batches if possible, and else item by item."""
    with calls.Progress() as progress:
        timer = Timer.of(waits, seconds)
        delay_us = as_delay_us(delay)
        label = label_of(queue._dthreading_kind, None, False, *lane)
        items = list(items)
        if label is not None:
            queue._dthreading_share()
        if not queue._dthreading_impl.is_local and not overrides(type(queue), "put", "put_nowait"):
            await queue._dthreading_impl.put_many(items, timer, progress, delay_us, label)
        else:
            await _put_singly(queue, items, timer, progress, delay_us, label)


async def _put_singly(
    queue: QueueInterface,
    items: list[object],
    timer: Timer,
    progress: calls.Progress,
    delay_us: int,
    label: WireLabel | None,
) -> None:
    """Puts a batch item by item, through the queue's `put` or `put_nowait`."""
    was_full = False  # whether the previous item had to wait for room in a private queue

    async def put(item: object) -> None:
        nonlocal was_full
        if timer.waits:
            if was_full:
                await asyncio.sleep(0)  # lets the other woken putters have their turn
            was_full = queue._dthreading_impl.is_local and queue.full()
            await queue.put(item)
        else:
            queue.put_nowait(item)
        progress.put += 1

    await _with_timeout(timer, asyncio.QueueFull, functools.partial(put_each, queue, put, items, delay_us, label))


def get_many(
    queue: QueueInterface, max_items: int, waits: bool, timeout: float | None, block: Block | None = None
) -> Coroutine[Any, Any, list[object]]:
    """Implements `Queue.get_many`. If a `task()` or `tasks()` block is given, the items are recorded in it."""
    max_items = calls.as_item_count(max_items, "max_items", 1)
    timer = Timer.of(waits, timeout)
    if queue._dthreading_impl.is_local or overrides(type(queue), "get", "get_nowait"):
        return _get_singly(queue, max_items, timer, block)
    return queue._dthreading_impl.take(max_items, timer, block)  # type: ignore[no-any-return]


async def _get_singly(queue: QueueInterface, max_items: int, timer: Timer, block: Block | None) -> list[object]:
    """Takes a batch item by item, through the queue's `get` and `get_nowait`. Waits only for the first item."""
    items: list[object] = []
    if queue._dthreading_impl.is_local:
        backlog_of(queue)  # creates the backlog, which records the items that a block takes

    context = CallContext(block=block)
    try:
        context.begin(queue)
        while not items:
            try:
                await _with_timeout(timer, asyncio.QueueEmpty, functools.partial(_get_first, queue, timer, items))
            except asyncio.QueueEmpty:
                if not (queue._dthreading_impl.is_local and backlog_of(queue).end_backoff_if_idle()):
                    raise
        if timer.waits and overrides(type(queue), "get"):
            max_items = 1  # `get_nowait` would bypass the override, and a second `get` might wait
        elif queue._dthreading_impl.is_local:
            max_items = min(max_items, 1 + backlog_of(queue).rest_of_batch())
        with contextlib.suppress(asyncio.QueueEmpty, asyncio.QueueShutDown):
            while len(items) < max_items:
                items.append(queue.get_nowait())
    except BaseException as error:
        _give_back(queue, items, block, error)
        raise
    finally:
        context.queue = None  # ends the context; unlike a call, an assignment cannot be interrupted
    return items


async def _get_first(queue: QueueInterface, timer: Timer, items: list[object]) -> None:
    """Takes one item. It is appended to `items` and not returned, so that the caller has it even after an interrupt."""
    impl = queue._dthreading_impl
    impl.getters += 1
    try:
        if timer.waits:
            items.append(await queue.get())
        else:
            items.append(queue.get_nowait())
    finally:
        impl.getters -= 1


def _give_back(queue: QueueInterface, items: list[object], block: Block | None, error: BaseException) -> None:
    """Returns the items of a failed batch to the queue if possible, and else attaches them to `error` as `items`."""
    if queue._dthreading_impl.is_local and not overrides(type(queue), "get", "get_nowait", "_get"):
        outside_block = items if block is None else []  # a block returns its items when it ends
        backlog_of(queue).take_back(outside_block)
    elif items:  # they have passed through the subclass, so they cannot go back
        vars(error)["items"] = items


# --- blocks


class _Cancellation(CancelledByLoss):
    """Cancels the task inside a block when its session is lost, since the group then delivers its items again."""

    def __init__(self, block: Block, frame: FrameType) -> None:
        super().__init__(running_task(), statement_frame(frame))
        self._block = block

    @property
    def session(self) -> int:
        return self._block.session

    def has_hold(self) -> bool:
        return self._block.is_open


class AsyncTaskBlock(task_statement.BaseTaskBlock[Any]):
    """The asynchronous context manager that a queue's `task()` and `tasks()` return."""

    _cancellation: _Cancellation
    """Set when the block is entered."""

    def _share(self) -> None:
        if not self._queue._dthreading_impl.is_local:  # nor is that of `task_from`, which is no handle
            return
        self._queue._dthreading_share()

    def _take(self, block: Block) -> Awaitable[list[object]]:
        return get_many(self._queue, self._max_items or 1, self._waits, self._timeout, block)

    async def __aenter__(self) -> object:
        block = self._begin(task_token())
        try:
            items = await self._take(block)
            if block.session and self._queue._dthreading_impl.proxy.fetches_jobs and block.count == 1:
                await self._queue._dthreading_impl.fetch_job(block)
            self._cancellation = _Cancellation(block, sys._getframe())
            block.enter()
            self._cancellation.watch(OWN_GROUP if block.record is None else block.record.group)
            if self._max_items is None:
                return items[0]
            return items
        except BaseException as error:
            await _wait_quietly(self._end(type(error), error), type(error))
            raise

    @task_statement.guarded_exit
    def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> Awaitable[Any]:
        """Ends the block, and raises LockLost if it was cancelled only because its session is lost.

        This is not a coroutine function, so the block has ended before anything is awaited. After an error in the body,
        the awaitable that it returns waits until the group has the items back.
        """
        cancellation = self._cancellation
        block = self._block
        cancellation.unwatch()
        is_only_cause = False  # whether the loss of the session has cancelled the task, and nothing else has
        if cancellation.cancellations:
            is_only_cause = cancellation.uncancel()
        try:
            if error is not None and (decision := decision_in(error)) is not None:
                return self._wait_for_decision(self._apply_decision(decision), is_outermost=self._is_outermost())
            sent = self._end(kind, error)
        except LockLost:
            cancellation.raise_unknown_outcome(error)
            raise
        finally:
            if cancellation.is_lost and block.owner == task_token():
                block.keep_fencing()  # tasks that the body has started may still be working on the lost items
        if is_only_cause and isinstance(error, asyncio.CancelledError):
            cancellation.raise_unknown_outcome(error)
            raise block.loss(self._queue._dthreading_impl.proxy)
        if kind is None and sent is not None:
            return _wait_for_result(sent)
        return _wait_quietly(sent, kind)

    async def _wait_for_decision(self, sent: Awaitable[None] | None, *, is_outermost: bool) -> bool:
        """Waits until the group has postponed or failed the items. Returns whether to suppress `Postpone` or `Fail`."""
        try:
            if sent is not None:
                await event_loops.wait_at_exit(sent, kind=None)
        except Exception as error:
            self._send_back(error)
            raise
        return is_outermost


async def _wait_for_result(sent: Awaitable[None]) -> bool:
    """Waits until the group has stored the result of a block that has succeeded. Returns False."""
    await event_loops.wait_at_exit(sent, kind=None)
    return False


async def _wait_quietly(sent: Awaitable[None] | None, kind: type[BaseException] | None) -> bool:
    """Waits for the call that has ended a block, if one was `sent`. `kind` is the type of the body's exception.

    Returns False, since that exception is not suppressed.
    """
    with contextlib.suppress(DThreadingError):  # the session has ended, which has returned the items
        if sent is not None:
            await event_loops.wait_at_exit(sent, kind)
    return False

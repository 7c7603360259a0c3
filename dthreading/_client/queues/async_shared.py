# SPDX-License-Identifier: Apache-2.0
"""The implementation of a queue for coroutines once the group has its items. It is the counterpart of `shared.py`.

`AsyncSharedQueue` has the methods, which `async_public.py` documents. They run the same coroutines as the
threads do (see `calls.py`), with an `AsyncQueueCaller`, which awaits each call. Methods that cannot be awaited, such as
`put_nowait` and `qsize`, block the event loop for their round trip.

Each get is recorded as a *grant* until all its items are done, so that `task_done` can tell the group which items it
means (see `holds/async_grants.py`). The items of an `async with queue.task()` block are recorded in the block instead.

With `redeliver=True`, each asyncio task that takes items is also watched. If it ends without `task_done()`, a warning
is logged. If it calls `task_done()` while it is being cancelled, the watcher finds out whether the task ends or goes
on. `redelivery.py` explains why that matters.
"""

import asyncio
import contextlib
import sys
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from queue import Empty, Full
from typing import Any, Final

from dthreading._client.handles.arguments import as_maxsize
from dthreading._client.handles.async_proxy import AsyncProxy
from dthreading._client.handles.async_results import DONE, PendingResult, as_asyncio
from dthreading._client.holds.async_grants import NO_SESSION, NOBODY, TaskGrants, new_ticket, running_task, task_token
from dthreading._client.holds.grants import HeldGrant, UndoLog
from dthreading._client.holds.records import ItemOrigin
from dthreading._client.holds.releases import ReleaseGuard
from dthreading._client.holds.repeated_waits import note_redelivering
from dthreading._client.process.threads import Ticket
from dthreading._client.queues import async_tasks as _async_tasks  # noqa: F401 - an executor's threads must find it loaded
from dthreading._client.queues import calls, gets, inspection, redelivery, unnamed
from dthreading._client.queues.calls import QueueCaller, Timer, done_request, try_resolve
from dthreading._client.queues.redelivery import (
    CHECK_EVERY_S,
    InterruptedTasks,
    before_join,
    comes_from,
    settle_interrupted_tasks,
)
from dthreading._client.queues.subclass_context import CallContext
from dthreading._client.queues.tasks import Block, blocks_of, refuse_task_done
from dthreading._client.session.calls import (
    CALL,
    GIVE_BACK,
    JOIN,
    OFFER,
    PEEK,
    READ,
    Answer,
    CallPolicy,
    Request,
    Target,
)
from dthreading._client.session.replies import QueueState
from dthreading._client.transport import event_loops
from dthreading._client.transport.deferred_cancel import deferred_tasks
from dthreading._client.transport.event_loops import SentCall
from dthreading.errors import DThreadingError, ShutDown
lazy from dthreading._client.queues.roles import SendAhead
lazy from dthreading._client.queues.shared import SharedQueue
lazy from dthreading.wire.kinds.queue_items import WireLabel

# --- making calls


class AsyncQueueCaller(QueueCaller):
    """Makes the calls of one queue operation for an asyncio task.

    Args:
        shared: the queue.
        suspends: whether the calls are awaited. Otherwise they block the loop.
        task: for a get, the token of the task that is to own the items.

    """

    __slots__ = ("_shared", "_suspends", "_task", "_ticket")

    def __init__(self, shared: AsyncProxy, *, suspends: bool, task: int = NOBODY) -> None:
        self._shared = shared
        self._suspends = suspends
        self._task = task
        self._ticket = Ticket(running_task())
        super().__init__(shared.proxy, self._ticket.token)  # type: ignore[arg-type]  # it is a queue's proxy

    async def call(
        self,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        seconds: float | None = None,
        within: int = NO_SESSION,
    ) -> Answer:
        request = self._shared.request(operation, policy, *arguments)
        if within != NO_SESSION:
            request = request._replace(within=within)
        if (call_log := self.queue.call_log) is not None and not deferred_tasks:  # the ordinary call raises those
            answer, seconds = await call_log.call_in_task(request, seconds, _give_way if self._suspends else None)
            if answer is not None:
                return answer
        if not self._suspends:
            return event_loops.call_blocking(request)
        if seconds is None:
            return await event_loops.await_call(request)
        return await call_with_timeout(request, seconds)

    async def change(
        self, operation: str, arguments: tuple[object, ...], policy: CallPolicy, seconds: float | None = None
    ) -> Answer:
        if not self._suspends or seconds is not None:  # only `put_many` has a timeout, and it promises less
            return await self.call(operation, arguments, policy, seconds)
        return await event_loops.await_change(self._shared.request(operation, policy, *arguments))

    @property
    def send_ahead(self) -> SendAhead | None:
        return self._send_ahead if self._suspends else None

    def _send_ahead(
        self,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        on_outcome: Callable[[Answer | Exception], object],
    ) -> None:
        event_loops.AsyncCall(self._shared.request(operation, policy, *arguments)).run(on_outcome)

    def give_back(self, operation: str, arguments: tuple[object, ...], session: int) -> None:
        request = self._shared.request(operation, GIVE_BACK, *arguments)
        event_loops.send_call(request._replace(within=session), self._shared)

    def give_up_if_accepted(self, item_ref: bytes, probe: Request) -> None:
        """Returns at once, since a cancelled task must not wait for the group."""
        give_up = event_loops.AsyncCall(Request(probe.target, "give_up", (item_ref,), GIVE_BACK))

        def on_outcome(outcome: Answer | Exception) -> None:
            if isinstance(outcome, Answer):
                with contextlib.suppress(DThreadingError):
                    give_up.run(lambda _: self)  # the reference keeps the queue attached until the answer

        with contextlib.suppress(DThreadingError):
            event_loops.AsyncCall(probe).run(on_outcome)

    def note_taken(self, session: int, n: int, log: UndoLog) -> None:
        grants, target = self._shared.grants, self._shared.target
        marks = ItemOrigin(grants, target) if grants.redelivers else target.deletion_marks
        grants.note(HeldGrant(self._task, self._ticket, session, deletion_marks=marks), n, log)

    def forget_taken(self, session: int, n: int) -> None:  # noqa: ARG002 - one grant covers all the items
        self._shared.grants.forget(HeldGrant(self._task, self._ticket, session))


async def _give_way() -> None:
    """Lets other tasks run after a call that has taken effect. A cancellation is raised at the next await instead."""
    deferred = event_loops.DeferredCancel()
    try:
        await asyncio.sleep(0)
    except asyncio.CancelledError as cancelled:
        deferred.postpone(cancelled)


async def resolve_in_task(queue: Any, timer: Timer, expired: type[Exception] | None = None) -> None:
    """Resolves the proxy as `calls.resolve` does, but without blocking the event loop."""
    if not try_resolve(queue, timer):
        await queue.resolve_in_task(timer.next_timeout(), may_time_out=expired is not None)
        if expired is not None and not queue.is_resolved:
            raise expired


async def call_with_timeout(request: Request, seconds: float) -> Answer:
    """Awaits the answer for `seconds`, and then withdraws the call.

    Unlike a cancellation, the timeout waits for the final answer, which says how many items were put.
    """
    call = event_loops.AsyncCall(request)
    deferred = event_loops.DeferredCancel()
    try:
        return await call.answer_within(seconds)
    except asyncio.CancelledError as cancelled:
        if call.withdrawn_at is None:
            raise
        try:
            answer = await call.outcome(is_reported=True)
        except Exception:  # noqa: BLE001 - no answer could be lost, so the cancellation takes precedence
            answer = None
        if answer is None:
            raise (call.ignored or cancelled) from None
        # The caller must learn what the call has done, so the task is cancelled at its next await instead.
        deferred.postpone(call.ignored or cancelled)
        return answer
    finally:
        call.leave()


# --- watching the tasks that take items from a queue with `redeliver=True`


@dataclass(slots=True)
class _FirstGet:
    """The place and the circumstances in which a task began to take items from a queue."""

    target: Target
    place: str
    """The program's line, as "file:line"."""
    task: int
    """The task's token."""
    handled: BaseException | None
    """The exception that the task was handling at that time, and which has therefore interrupted no item."""
    interrupted: InterruptedTasks | None = None
    """The calls of `task_done()` that the task has made during a cancellation, if any."""


_first_gets: Final[weakref.WeakKeyDictionary[asyncio.Task[object], dict[TaskGrants, _FirstGet]]] = (
    weakref.WeakKeyDictionary()
)
"""The first gets of the watched tasks, by task and then by the record of each queue."""


def watch(grants: TaskGrants, target: Target, token: int) -> None:
    """Notes that the running task, which has that token, takes items from the queue whose record is `grants`."""
    task = running_task()
    if task is None:
        return
    if task not in _first_gets:
        _first_gets[task] = {}
        task.add_done_callback(_on_end)
    if grants not in _first_gets[task] or token not in grants.by_holder:  # an earlier get may have been cancelled
        _first_gets[task][grants] = _FirstGet(target, redelivery.caller_place(), token, sys.exception())


def unwatch(grants: TaskGrants) -> None:
    """Undoes `watch`, once the running task has no unfinished items of that queue."""
    task = running_task()
    if task is not None:
        _first_gets.get(task, {}).pop(grants, None)


def interrupt_of_task(grants: TaskGrants) -> BaseException | None:
    """Returns the cancellation or Ctrl-C that the running task is handling, if that came after it had taken an item."""
    error = sys.exception()
    if not isinstance(error, asyncio.CancelledError | KeyboardInterrupt) or (task := running_task()) is None:
        return None
    first_get = _first_gets.get(task, {}).get(grants)
    return error if first_get is not None and error is not first_get.handled else None


def start_watching_task(grants: TaskGrants, tasks: InterruptedTasks, interrupt: BaseException) -> None:
    """Settles the tasks as done as soon as the running task has gone on. If it ends first, `_on_end` settles them.

    Python does not tell which exception a suspended task is handling, so there are two other signs. `asyncio.timeout`
    and `TaskGroup` call `uncancel`. And a cancellation that the task has simply swallowed is freed. If the program
    keeps that exception, only the task's own next call can tell.
    """
    task = running_task()
    assert task is not None
    _first_gets[task][grants].interrupted = tasks
    cancellations = task.cancelling()
    cancellation = weakref.ref(interrupt) if isinstance(interrupt, asyncio.CancelledError) else None
    ctrl_c = interrupt if cancellation is None else None  # a KeyboardInterrupt allows no weak reference

    def has_gone_on() -> bool:
        error = ctrl_c if cancellation is None else cancellation()
        if error is None or task.cancelling() < cancellations:
            return True
        return running_task() is task and not comes_from(sys.exception(), error)

    def check_caller() -> None:
        if running_task() is task and has_gone_on():
            tasks.settle(has_ended=False)

    def check() -> None:
        if task.done():
            return
        if has_gone_on() or not tasks.is_worth_watching:
            tasks.settle(has_ended=False)
        else:
            task.get_loop().call_later(CHECK_EVERY_S, check)

    tasks.check_caller = check_caller
    task.get_loop().call_soon(check)


def _on_end(task: asyncio.Task[object]) -> None:
    """Settles the interrupted tasks of a task that has ended, and warns of each queue from which it still has items."""
    for grants, first_get in _first_gets.pop(task, {}).items():
        if first_get.interrupted is not None:
            # `task.exception()` would mark the exception as retrieved, and asyncio would no longer log it.
            error = getattr(task, "_exception", None)
            first_get.interrupted.settle(has_ended=task.cancelled() or isinstance(error, KeyboardInterrupt))
        if grants.session_of(first_get.task) != NO_SESSION:
            redelivery.warn_of_ended_taker(first_get.target, first_get.place, "task")


# --- the queue

_SINGLE_ITEM: Final = None
"""The `max_items` of `get` and `get_nowait`, which return an item instead of a list."""


async def _take(caller: QueueCaller, max_items: int | None, timer: Timer, block: Block | None) -> object:
    """Returns a list of up to `max_items` items, or for `_SINGLE_ITEM` the item itself."""
    limit = 1 if max_items is _SINGLE_ITEM else max_items
    try:
        items = await gets.take(caller, limit, timer, block)
    except Empty, ShutDown:
        with as_asyncio():  # not around the call: an interrupt at the end of the `with` would lose the items
            raise
    if max_items is _SINGLE_ITEM:
        return items[0]
    return items


class AsyncSharedQueue(AsyncProxy):
    """A shared Queue, LifoQueue or PriorityQueue. The group orders the items."""

    proxy: SharedQueue
    """The implementation for threads, which has the name, the serializer and the encoding of items."""
    getters = 0
    """Only a private queue reads this count. It exists here because a queue may move while a batch begins."""
    failed: Any = None
    """The cached result of `Queue.failed`."""

    # --- putting

    async def put(self, item: object, delay_us: int, label: WireLabel | None) -> bool | None:
        body, priority = self.proxy.encode(item)
        if not self.proxy.is_resolved:
            await self.proxy.resolve_in_task()
        caller = AsyncQueueCaller(self, suspends=True)
        try:
            if label is not None:
                return await inspection.put(caller, item, (body, priority), Timer(None), delay_us, label)
            with unnamed.tracking_put(self.proxy, (item,), [body]) as (body,):
                await calls.put(caller, body, priority, Timer(None), delay_us, policy=OFFER)
        except Full, ShutDown:
            with as_asyncio():  # only here, since every put would pay for that `with`
                raise
        return None

    def put_nowait(self, item: object, context: CallContext) -> None:
        body, priority = self.proxy.encode(item)
        delay_us = context.delay_us
        caller = AsyncQueueCaller(self, suspends=False)
        with as_asyncio(), unnamed.tracking_put(self.proxy, (item,), [body]) as (body,):
            calls.run_blocking(calls.put, caller, body, priority, Timer(0), delay_us, context.label)

    async def put_many(
        self,
        items: list[object],
        timer: Timer,
        progress: calls.Progress,
        delay_us: int,
        label: WireLabel | None,
    ) -> None:
        encoded = self.proxy.encode_many(items)
        caller = AsyncQueueCaller(self, suspends=True)
        with as_asyncio():
            if not self.proxy.is_resolved and timer.waits:
                await resolve_in_task(self.proxy, timer, Full)
            with unnamed.tracking_put(self.proxy, items, encoded.bodies, progress) as bodies:
                encoded = encoded._replace(bodies=bodies)
                await calls.put_many(caller, encoded, timer, progress, delay_us, label)

    # --- getting

    def get(self, block: Block | None) -> Coroutine[Any, Any, object]:
        return self.take(_SINGLE_ITEM, Timer(None), block)

    def get_nowait(self, block: Block | None) -> object:
        return calls.run_blocking(self.take, _SINGLE_ITEM, Timer(0), block)

    def take(self, max_items: int | None, timer: Timer, block: Block | None) -> Coroutine[Any, Any, object]:
        """Returns the coroutine of `_take`, whose items will belong to the calling task.

        This is a plain function, since another task may run the coroutine, as under `wait_for`.
        """
        token = task_token()
        if not self.proxy.is_resolved and not calls.try_resolve(self.proxy, timer):
            return self._take_later(token, max_items, timer, block)
        target = self.proxy.target
        if block is None:
            grants = self.grants
            grants.redelivers = redelivery.redelivers(target)
            if grants.redelivers:
                settle_interrupted_tasks()  # before `watch`, since finishing the task's last item would undo that
                note_redelivering(grants)
                watch(grants, target, token)
        suspends = timer.waits or max_items is not _SINGLE_ITEM  # only `get_nowait` cannot be awaited
        return _take(AsyncQueueCaller(self, suspends=suspends, task=token), max_items, timer, block)

    async def _take_later(self, task: int, max_items: int | None, timer: Timer, block: Block | None) -> object:
        """Takes items for `task` once the group is found."""
        await resolve_in_task(self.proxy, timer)
        if task_token() == task:
            return await self.take(max_items, timer, block)
        return await _take(AsyncQueueCaller(self, suspends=True, task=task), max_items, timer, block)

    async def fetch_job(self, block: Block) -> None:
        """Asks for the job of a block that is being entered, so that `current_job` need not block the loop.

        The item has been delivered, so nothing may keep the body from running. After an error, `current_job` asks
        again. A cancellation is raised at the body's first await.
        """
        deferred = event_loops.DeferredCancel()
        try:
            request = Request(self.target, "block_job", (block.token,), PEEK, within=block.session)
            block.job = (await event_loops.await_call(request)).value
        except asyncio.CancelledError as cancelled:
            deferred.postpone(cancelled)
        except DThreadingError, TypeError:  # the latter comes from a group that is too old
            pass

    # --- marking items as done

    def task_done(self, n: int = 1) -> PendingResult:
        """Marks `n` items as done, in the steps that `SharedQueue.task_done` explains. The result may be awaited."""
        n = calls.as_item_count(n, "n", 0)
        token = task_token()
        record = self.grants
        if token not in record.by_holder:  # it has no item from a plain `get`, so it may mean that of a block
            refuse_task_done(blocks_of(self.proxy), token)
        if n and redelivery.redelivers(self.target):
            if (interrupt := interrupt_of_task(record)) is not None:
                tasks = InterruptedTasks(record, self.target, token, self._report_done, self.give_back)
                if tasks.add(n, partial(start_watching_task, record, tasks, interrupt)):
                    return DONE
            redelivery.check_task_done(self.target, is_cancelled=_is_being_cancelled())
            return redelivery.report_if_certain(record, self.target, token, n, self._report_done)
        return self._report_done(ReleaseGuard(record, token, n))

    def _report_done(self, release: ReleaseGuard) -> PendingResult:
        """Tells the group that items are done, as `SharedQueue._report_done` does, and returns the last call.

        Calls reach the group in order, so it is enough to await that one.
        """
        record = self.grants
        sent: PendingResult = DONE
        call_log = self.proxy.call_log
        with release as parts:
            while parts:
                part = parts[0]
                if call_log is not None and call_log.finish(self.target, part, release.settle):
                    parts.popleft()
                    continue
                ticket = new_ticket() if part.is_beyond_record else part
                operation, arguments = done_request(ticket.token, part.session, part.amount)
                request = self.request(operation, GIVE_BACK._replace(on_sent=part.on_sent), *arguments)
                if part.is_beyond_record:  # another process may have taken them, and only the group knows
                    event_loops.send_blocking(request)
                else:
                    sent = event_loops.send_call(request, self)
                parts.popleft()
        if _first_gets and release.holder not in record.by_holder:  # the task has no unfinished items left
            unwatch(record)
        return sent

    def end_block(self, block: Block, *, is_done: bool, needs_answer: bool) -> SentCall | None:
        """Marks the block's items as done, or returns them to the queue. Returns the call if it is to be awaited."""
        if not block.session or block.is_inherited:  # it has no items, or they belong to the parent process
            return None
        block.prepare_end(self.proxy, is_done=is_done)
        operation, argument = block.ending or ("end_block", is_done)
        sent = self.give_back(operation, block.token, block.session, argument)
        if needs_answer:
            return sent
        return None

    def give_back(self, operation: str, *arguments: object) -> SentCall:
        """Sends a call that reports items or sends them back, without waiting. The result may be awaited."""
        return event_loops.send_call(self.request(operation, GIVE_BACK, *arguments), self)

    async def join(self) -> None:
        if not self.proxy.is_resolved:
            await self.proxy.resolve_in_task()
        before_join(self.grants, task_token())
        caller = AsyncQueueCaller(self, suspends=True)
        await caller.call("join", (caller.token,), JOIN)

    # --- inspection, shutdown and size

    async def inspect[T](self, steps: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Runs a coroutine function of `inspection.py` or `jobs.py` on this queue."""
        with as_asyncio():
            return await steps(AsyncQueueCaller(self, suspends=True), *arguments)

    async def clear(self) -> int:
        with unnamed.tracking_clear(self.proxy):
            answer = await event_loops.await_call(self.request("clear", CALL))
        return int(answer.value)

    def shutdown(self, immediate: bool = False) -> SentCall:
        with unnamed.tracking_clear(self.proxy) if immediate else contextlib.nullcontext():
            return self.change("shutdown", bool(immediate))

    def resize(self, maxsize: int) -> SentCall:
        return self.set_limit(as_maxsize(maxsize))

    def read(self, operation: str) -> Any:
        """Makes a call that only reads, and blocks the event loop until it has the answer."""
        return calls.run_blocking(AsyncQueueCaller(self, suspends=False).call, operation, (), READ).value

    def qsize(self) -> int:
        return int(self.read("qsize"))

    def full(self) -> bool:
        return QueueState(*self.read("state")).is_full

    @property
    def maxsize(self) -> int:
        return QueueState(*self.read("state")).maxsize


def _is_being_cancelled() -> bool:
    """Returns whether the running task has been cancelled, and has not called `uncancel` since."""
    task = running_task()
    return task is not None and task.cancelling() > 0

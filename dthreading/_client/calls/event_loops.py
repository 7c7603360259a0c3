# SPDX-License-Identifier: Apache-2.0
"""Calls from coroutines: how they are awaited, and what happens to one that is cancelled.

The service thread completes them like a thread's calls. Instead of a thread's lock it releases an `AsyncCall`, which
resolves a future in its event loop. A loop is woken once for all answers that arrive together. It never reads
the socket itself: that would save a lone task a quarter of its time, but be a second way to read.

There are three ways to call. `AsyncCall.answer` is awaited. `send_call` returns at once, and the call takes effect
whatever happens to its caller. `call_blocking` blocks the loop for one round trip. All reach the group in the order
they were made.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import weakref
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import runtime
from dthreading._client.process.coroutines import is_from_anyio, require_loop
from dthreading._client.process.logger import logger
from dthreading._system.os_calls import monotonic, sleep
from dthreading.errors import DThreadingError, GroupUnreachable, OutcomeUnknown
from dthreading.wire.limits import LANES_PER_SESSION_MAX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Generator

    from dthreading._client.session.calls import Answer, PendingCall, Request

__all__ = [
    "AsyncCall",
    "DeferredCancel",
    "SentCall",
    "await_call",
    "await_change",
    "call_blocking",
    "running_loop",
    "send_blocking",
    "send_call",
    "wait_at_exit",
]

SENT_MAX: Final = LANES_PER_SESSION_MAX // 4
"""The most calls of `send_call` in flight, since each takes a call slot. Further ones block until they are answered."""

EXIT_POLL_S: Final = 0.002
"""How often an exiting process checks for unanswered calls."""

BLOCK_MAX_S: Final = 30.0
"""The longest that `call_blocking` blocks an event loop, however long the lease is."""

running_loop: Final = asyncio._get_running_loop  # noqa: SLF001 - exported, and returns None instead of raising


class AsyncCall:
    """One call of a coroutine, retried in a new session if its policy allows.

    Args:
        request: the request.
        unheard: gets an answer that arrives after the caller has left. Without it, such a call is undone.

    """

    __slots__ = ("_calls", "_client", "_process", "_request", "_sleeper", "_then", "_unheard", "ignored")

    def __init__(self, request: Request, unheard: Callable[[Answer], object] | None = None) -> None:
        self._client = runtime.client()
        self._process = os.getpid()
        self._request = request
        self._unheard = unheard
        self._sleeper: _Sleeper | None = None
        self._then: Callable[[Answer | Exception], object] | None = None
        self.ignored: asyncio.CancelledError | None = None
        """The last cancellation that `outcome` has ignored and that anyio will not repeat."""
        self._calls: list[PendingCall] = []
        """The current attempt, if any. A list, so that exactly one thread can remove it, and then ends it."""

    async def answer(self) -> Answer:
        """Makes the call and awaits its answer. A caller that is cancelled calls `leave`, or awaits `outcome`."""
        if _deferred and asyncio.current_task() in _deferred:
            await asyncio.sleep(0)  # which raises, before anything is sent
        call = None
        while True:
            # Always suspend, even if the answer is there at once, so that tasks resume in the order of their answers.
            self._sleeper = sleeper = _Sleeper(self.leave)
            try:
                call = self._client.start_call(self._request, self, call)
                self._calls.append(call)
                await sleeper.future
            finally:
                self._sleeper = None
            answer = self._client.collect(call)
            self._calls.clear()  # only now, so that `leave` finds a call whose collection was interrupted
            if answer is not None:
                return answer

    async def outcome(self) -> Answer | None:
        """Withdraws the call and awaits its final answer, ignoring cancellations. None: it had no effect."""
        if not self._calls:
            return None
        (call,) = self._calls
        self._client.withdraw(call)
        while not call.completed:
            self._sleeper = sleeper = _Sleeper(self.leave)
            if not call.completed:  # else the wake-up may have been missed
                try:
                    await sleeper.future
                except asyncio.CancelledError as cancelled:
                    if not is_from_anyio(cancelled):
                        self.ignored = cancelled.with_traceback(None)
        self._sleeper = None
        self._calls.clear()
        return self._client.collect(call) if call.sent else None

    def leave(self) -> None:
        """Stops waiting for the call."""
        if not self._calls or self._then is not None or not self.locked():
            return
        if self._unheard is None:
            self._client.leave(self._calls.pop())
            return
        if not self._request.policy.interrupt_keeps:  # else it must be sent, to release its lock
            self._client.withdraw(self._calls[0])
        self._then = self._hand_on
        self.release()

    def run(self, then: Callable[[Answer | Exception], object], former: PendingCall | None = None) -> None:
        """Makes the call and returns at once. `then` is called with the outcome, in any thread."""
        self._then = then
        call = self._client.start_call(self._request, self, former)
        self._calls.append(call)
        if call.completed:  # the wake-up may have been missed
            self.release()

    def _hand_on(self, outcome: Answer | Exception) -> None:
        if self._unheard is not None and not isinstance(outcome, Exception):
            with contextlib.suppress(Exception):  # the session has ended, and its holds with it
                self._unheard(outcome)

    # --- the interface of the lock that a thread sleeps on

    def locked(self) -> bool:
        """Whether to deliver the answer. Not in a forked child: the call and the loop are the parent's."""
        return self._process == os.getpid()

    def release(self) -> None:
        """Called when the call is completed. After `run` or `leave` it may also be called earlier."""
        then, sleeper = self._then, self._sleeper
        if then is None:
            if sleeper is not None:
                sleeper.wake()
            return
        for call in self._calls[:]:
            if call.completed:
                try:
                    self._calls.remove(call)
                except ValueError:  # another thread has ended it
                    continue
                self._end(call, then)

    def _end(self, call: PendingCall, then: Callable[[Answer | Exception], object]) -> None:
        outcome: Answer | Exception | None
        try:
            outcome = self._client.collect(call)
            if outcome is None and self._unheard is None:
                self.run(then, call)
                return
        except Exception as error:  # noqa: BLE001 - passed to `then`
            outcome = error.with_traceback(None)
        self._then = None
        if outcome is not None:
            then(outcome)


async def await_call(request: Request, unheard: Callable[[Answer], object] | None = None) -> Answer:
    """`Client.call` for a coroutine, without a timeout. If it is cancelled it returns at once, and leaves the call."""
    async_call = AsyncCall(request, unheard)
    try:
        return await async_call.answer()
    finally:
        async_call.leave()


async def await_change(request: Request) -> Answer:
    """`await_call` for a change that cannot be undone. If it is cancelled it waits for the outcome: a change that has
    happened returns its answer, and the cancellation is deferred.
    """
    async_call, deferred = AsyncCall(request), DeferredCancel()
    try:
        return await async_call.answer()
    except asyncio.CancelledError as cancelled:
        try:
            answer = await async_call.outcome()
        except (DThreadingError, RuntimeError, TypeError) as error:
            if isinstance(error, OutcomeUnknown):
                logger.warning("a call that was cancelled: %s", error)
            raise cancelled from None
        if answer is None or (answer.value is False and request.policy.parks):  # it was withdrawn while it waited
            raise
        deferred.postpone(async_call.ignored or cancelled)
        return answer
    finally:
        async_call.leave()


def call_blocking(request: Request) -> Answer:
    """`await_call` for a plain function. It waits for a lease, since replacing a silent replica takes more than half of
    one.

    If a call has just waited that long in vain, the whole group is away. Further calls then block an event loop only
    for half of `patience`, until one is answered.
    """
    client = runtime.client()
    if running_loop() is None:
        return client.call_ordered(request, client.answer_s())
    seconds = min(client.answer_s(), BLOCK_MAX_S)
    is_away = bool(_away_until) and monotonic() < _away_until.pop(client, 0.0)
    try:
        return client.call_ordered(request, client.settings.patience / 2 if is_away else seconds)
    except (GroupUnreachable, OutcomeUnknown):
        _away_until[client] = monotonic() + seconds
        raise


_away_until: Final[weakref.WeakKeyDictionary[object, float]] = weakref.WeakKeyDictionary()
"""By client, until when its last unanswered `call_blocking` shows that the group is away."""


# --- calls that need not be awaited ---


class SentCall:
    """A call that takes effect whether or not it is awaited. A failure that nobody awaits is logged."""

    __slots__ = ("_failure", "_is_reported", "_keeps", "_request", "_sleepers", "answer")

    def __init__(self, request: Request, keeps: object) -> None:
        self._request = request
        self._keeps = keeps
        self._sleepers: list[_Sleeper] = []
        self._failure: Exception | None = None
        self._is_reported = False
        self.answer: Answer | None = None

    def __await__(self) -> Generator[Any, None, None]:
        if self in _unanswered:
            sleeper = _Sleeper(None)
            self._sleepers.append(sleeper)
            if self in _unanswered:  # else the wake-up may have been missed
                yield from sleeper.future
        if self._failure is not None:
            self._is_reported = True
            raise self._failure

    def __del__(self) -> None:
        if self._failure is not None:
            self.log_failure()

    def log_failure(self) -> None:
        """Logs the failure, unless it was already raised or logged."""
        if self._failure is not None and not (self._is_reported or self._request.policy.is_ignored):
            self._is_reported = True
            logger.error("%s failed, and nobody waits for it: %s", self, self._failure)

    def __str__(self) -> str:
        return f"{self._request.operation} of {self._request.target}"

    def set_outcome(self, outcome: Answer | Exception) -> None:
        """Records the outcome, and wakes the tasks that await it."""
        if isinstance(outcome, Exception):
            self._failure = outcome
        else:
            self.answer = outcome
        _unanswered.discard(self)
        for sleeper in list(self._sleepers):
            sleeper.wake()


_unanswered: Final[set[SentCall]] = set()


def send_call(request: Request, keeps: object) -> SentCall:
    """Sends a call that returns no value. Without a running loop it blocks until the call is answered.

    Args:
        request: the request.
        keeps: the proxy, which must stay alive until the answer.

    """
    sent = SentCall(request, keeps)
    if (running_loop() is None or len(_unanswered) >= SENT_MAX) and (client := runtime.client()).may_wait():
        sent.set_outcome(client.call_ordered(request, client.settings.lease))
        return sent
    _unanswered.add(sent)
    try:
        AsyncCall(request).run(sent.set_outcome)
    except BaseException:
        _unanswered.discard(sent)
        raise
    return sent


def send_blocking(request: Request) -> SentCall:
    """As `call_blocking`, for a call whose error the caller must get at once. Returns a finished awaitable."""
    call_blocking(request)
    return SentCall(request, None)


async def wait_at_exit(sent: Awaitable[None], kind: type[BaseException] | None) -> bool:
    """Awaits `sent` at the end of an `async with` whose body raised `kind`, if anything. Returns whether it completed.

    A cancelled task does not wait. asyncio's own blocks exit without an await, so a cancellation that arrives here is
    deferred, and the body's result is not lost.
    """
    if kind is not None and not issubclass(kind, Exception):
        return False
    deferred = DeferredCancel()
    try:
        await sent
    except asyncio.CancelledError as cancelled:
        deferred.postpone(cancelled)
        return False
    return True


def _wait_for_answers() -> None:
    """Runs at exit, since a program may end right after a `set()`."""
    awaited = list(_unanswered)  # their finalizers would run too late
    until = monotonic() + runtime.client().settings.lease if awaited else 0.0
    while _unanswered and monotonic() < until:
        sleep(EXIT_POLL_S)
    for sent in list(_unanswered):
        logger.error("%s may not have happened: the process ends, and the group has not answered", sent)
    for sent in awaited:
        sent.log_failure()


runtime.exit_hooks.append(_wait_for_answers)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_unanswered.clear)


class DeferredCancel:
    """Defers the cancellation of an await that can no longer be undone. The task continues, and is cancelled at its
    next await, unless it is uncancelled before, as at the end of an `asyncio.timeout` block.

    `cancel()` on a task that awaits this one is only passed down. So if this task finishes before another await, the
    outer task gets the result, and is cancelled at its own next await.
    """

    __slots__ = ("_awaiting", "_before", "_task")

    def __init__(self) -> None:
        self._task = task = asyncio.current_task(running_loop() or require_loop())
        self._before = 0 if task is None else task.cancelling()
        self._awaiting = _awaiting(task)

    def postpone(self, cancelled: asyncio.CancelledError) -> None:
        """Schedules the caught cancellation to be delivered again. anyio repeats its own, outside of its shields."""
        if is_from_anyio(cancelled):
            return
        if self._task is None:
            raise cancelled

        def again(task: asyncio.Task[Any], before: int, awaited: asyncio.Task[Any] | None = None) -> None:
            _deferred.discard(task)
            if not task.done() and task.cancelling() > before and not (awaited and awaited.cancelled()):
                task.uncancel()
                task.cancel(*cancelled.args[:1])

        before = min(self._before, self._task.cancelling() - 1)  # it may have been requested before the await
        _deferred.add(self._task)
        self._task.get_loop().call_soon(again, self._task, before)
        for waiter, before, awaited in self._awaiting:
            if waiter.cancelling() > before:
                _deferred.add(waiter)
                awaited.add_done_callback(functools.partial(again, waiter, before))


_deferred: Final[weakref.WeakSet[asyncio.Task[Any]]] = weakref.WeakSet()
"""The tasks whose cancellation is yet to be delivered again."""


def _awaiting(task: asyncio.Task[Any] | None) -> list[tuple[asyncio.Task[Any], int, asyncio.Task[Any]]]:
    """The tasks that await `task`, directly or not: each with its count of cancellations, and the task that it
    awaits.
    """
    found = []
    tasks = [] if task is None else [task]
    for awaited in tasks:
        for callback, _ in getattr(awaited, "_callbacks", None) or ():  # asyncio has no public API for this
            waiter: Any = getattr(callback, "__self__", None)
            if getattr(waiter, "_fut_waiter", None) is awaited:
                tasks.append(waiter)
                found.append((waiter, waiter.cancelling(), awaited))
    return found


# --- from the service thread to a loop ------------------------------------------------------------------------------


class _Sleeper:
    """A future of the running loop that another thread can wake.

    Args:
        on_closed: called instead if the loop is closed before the wake-up is delivered.

    """

    __slots__ = ("_inbox", "future", "on_closed")

    def __init__(self, on_closed: Callable[[], object] | None) -> None:
        loop = running_loop() or require_loop()
        self.future: asyncio.Future[None] = loop.create_future()
        self.on_closed = on_closed
        self._inbox = _inboxes.get(loop) or _inboxes.setdefault(loop, _Inbox())

    def wake(self) -> None:
        inbox = self._inbox
        inbox.sleepers.append(self)
        if not inbox.is_scheduled:
            inbox.is_scheduled = True
            with contextlib.suppress(RuntimeError):  # the loop is closed, and drops the delivery
                self.future.get_loop().call_soon_threadsafe(_Delivery(inbox))


class _Inbox:
    """The sleepers of one loop that are to be woken."""

    def __init__(self) -> None:
        self.sleepers: deque[_Sleeper] = deque()
        self.is_scheduled = False
        """A delivery is scheduled."""

    def take(self) -> Generator[_Sleeper]:
        self.is_scheduled = False
        with contextlib.suppress(IndexError):
            while True:
                yield self.sleepers.popleft()


class _Delivery:
    """The callback that empties an inbox. A loop gives no notice when it closes, but it drops its callbacks."""

    __slots__ = ("_inbox",)

    def __init__(self, inbox: _Inbox) -> None:
        self._inbox: _Inbox | None = inbox

    def __call__(self) -> None:
        inbox, self._inbox = self._inbox, None
        assert inbox is not None
        for sleeper in inbox.take():
            if not sleeper.future.done():
                sleeper.future.set_result(None)

    def __del__(self) -> None:
        for sleeper in self._inbox.take() if self._inbox is not None else ():
            if sleeper.on_closed is not None:
                sleeper.on_closed()


_inboxes: Final[weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Inbox]] = weakref.WeakKeyDictionary()

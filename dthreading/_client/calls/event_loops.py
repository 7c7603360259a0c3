# SPDX-License-Identifier: Apache-2.0
"""Calls from coroutines: how they are awaited, and what happens to one that is cancelled.

The service thread completes them like a thread's calls. Instead of a thread's lock it releases an `AsyncCall`, which
resolves a future in its event loop (see `loop_wakeups`). A loop never reads the socket itself. That would make a lone
task's calls a quarter faster, but would need a second implementation of reading.

There are three ways to call. `AsyncCall.answer` is awaited. `send_call` returns at once, and the call takes effect
whatever happens to its caller. `call_blocking` blocks the loop for one round trip. All reach the group in the order
they were made.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import weakref
from typing import TYPE_CHECKING, Final, TypeAlias

from dthreading._client.calls import runtime
from dthreading._client.calls.cancellation import DeferredCancel, deferred_tasks
from dthreading._client.calls.loop_wakeups import LoopSleeper, running_loop
from dthreading._client.process.coroutines import is_from_anyio
from dthreading._client.process.logger import logger
from dthreading._system.os_calls import monotonic, sleep
from dthreading.errors import DThreadingError, GroupUnreachable, OutcomeUnknown
from dthreading.wire.limits import LANES_PER_SESSION_MAX

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Generator

    from dthreading._client.session.calls import Answer, PendingCall, Request

    _OnOutcome: TypeAlias = Callable[[Answer | Exception], object]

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

_unreachable_until: Final[weakref.WeakKeyDictionary[object, float]] = weakref.WeakKeyDictionary()
"""For each client whose last `call_blocking` timed out, until when the shorter timeout applies."""


class AsyncCall:
    """One call of a coroutine, retried in a new session if its policy allows.

    Either await `answer`, followed after a cancellation by `outcome` or `leave`; or call `run` with a callback.

    Args:
        request: the request.
        on_late_answer: gets an answer that arrives after the caller has left. Without it, such a call is undone.

    """

    __slots__ = ("_calls", "_client", "_on_late_answer", "_on_outcome", "_process", "_request", "_sleeper", "ignored")

    def __init__(self, request: Request, on_late_answer: Callable[[Answer], object] | None = None) -> None:
        self._client = runtime.client()
        self._process = os.getpid()
        self._request = request
        self._on_late_answer = on_late_answer
        self._sleeper: LoopSleeper | None = None
        """Wakes the task that awaits the call, while there is one."""
        self._on_outcome: _OnOutcome | None = None
        """Is called with the outcome if no task awaits the call: after `run`, or after `leave`."""
        self.ignored: asyncio.CancelledError | None = None
        """The last cancellation that `outcome` has ignored and that anyio will not repeat."""
        self._calls: list[PendingCall] = []
        """The current attempt, if any. Removal from a list is atomic, so only one thread gets to end the attempt."""

    async def answer(self) -> Answer:
        """Makes the call and awaits its answer. A caller that is cancelled calls `leave`, or awaits `outcome`."""
        if deferred_tasks and asyncio.current_task() in deferred_tasks:
            await asyncio.sleep(0)  # raises the deferred cancellation before anything is sent
        call = None  # a retry passes the previous attempt to `start_call`, and so inherits its due time
        while True:
            # Always suspend, even if the answer is there at once, so that tasks resume in the order of their answers.
            self._sleeper = LoopSleeper(self.leave)
            try:
                call = self._client.start_call(self._request, self, call)
                self._calls.append(call)
                await self._sleeper.future
            finally:
                self._sleeper = None
            answer = self._client.collect(call)
            self._calls.clear()  # only now, so that `leave` finds a call whose collection was interrupted
            if answer is not None:
                return answer

    async def outcome(self) -> Answer | None:
        """Withdraws the call and awaits its final answer, ignoring cancellations.

        Returns None if the call has had no effect.
        """
        if not self._calls:
            return None
        (call,) = self._calls
        self._client.withdraw(call)
        while not call.completed:
            self._sleeper = LoopSleeper(self.leave)
            if not call.completed:  # it may have completed before the sleeper was set
                try:
                    await self._sleeper.future
                except asyncio.CancelledError as cancelled:
                    if not is_from_anyio(cancelled):
                        self.ignored = cancelled.with_traceback(None)
        self._sleeper = None
        self._calls.clear()
        if not call.sent:
            return None
        return self._client.collect(call)

    def leave(self) -> None:
        """Stops waiting for the call. The call is undone, unless `on_late_answer` takes its answer.

        Does nothing if the call has ended or was left before, or in a forked child.
        """
        if not self._calls or self._on_outcome is not None or self._process != os.getpid():
            return
        if self._on_late_answer is None:
            self._client.leave(self._calls.pop())
            return
        if not self._request.policy.interrupt_keeps:  # a Condition's wait must be sent, as it releases the lock
            self._client.withdraw(self._calls[0])
        self._on_outcome = self._deliver_late
        self.release()  # the call may be completed already, and then nobody else would deliver its answer

    def run(self, on_outcome: _OnOutcome, former: PendingCall | None = None) -> None:
        """Makes the call and returns at once. `on_outcome` is called with the outcome, in any thread.

        `former` is the previous attempt, if this is a retry.
        """
        self._on_outcome = on_outcome
        call = self._client.start_call(self._request, self, former)
        self._calls.append(call)
        if call.completed:  # the service thread may have called `release` before the append
            self.release()

    def _deliver_late(self, outcome: Answer | Exception) -> None:
        if self._on_late_answer is not None and not isinstance(outcome, Exception):
            with contextlib.suppress(Exception):  # the session has ended, and its holds with it
                self._on_late_answer(outcome)

    # --- this object is the call's `wake`, which `Service.wake_callers` treats as a sleeping caller's lock

    def locked(self) -> bool:
        """Whether to deliver the answer. Not in a forked child: the call and the loop are the parent's."""
        return self._process == os.getpid()

    def release(self) -> None:
        """Wakes the awaiting task, or passes the outcome to `_on_outcome` if that is set.

        In the second case the call may not be completed yet, and two threads may get here at once.
        """
        on_outcome = self._on_outcome
        sleeper = self._sleeper
        if on_outcome is None:
            if sleeper is not None:
                sleeper.wake()
            return
        for call in self._calls[:]:  # a copy, since another thread may empty the list
            if call.completed:
                try:
                    self._calls.remove(call)
                except ValueError:  # another thread has ended it
                    continue
                self._end(call, on_outcome)

    def _end(self, call: PendingCall, on_outcome: _OnOutcome) -> None:
        """Passes the outcome of a completed attempt to `on_outcome`, or retries the call in a new session."""
        outcome: Answer | Exception | None
        try:
            outcome = self._client.collect(call)
            if outcome is None and self._on_late_answer is None:  # no effect, and the call is still wanted
                self.run(on_outcome, call)
                return
        except Exception as error:  # noqa: BLE001 - passed to `on_outcome`
            outcome = error.with_traceback(None)
        self._on_outcome = None
        if outcome is not None:
            on_outcome(outcome)


async def await_call(request: Request, on_late_answer: Callable[[Answer], object] | None = None) -> Answer:
    """`Client.call` for a coroutine, without a timeout. If it is cancelled it returns at once, and leaves the call."""
    async_call = AsyncCall(request, on_late_answer)
    try:
        return await async_call.answer()
    finally:
        async_call.leave()


async def await_change(request: Request, *, false_is_withdrawn: bool = False) -> Answer:
    """`await_call` for a change that cannot be undone. If it is cancelled it waits for the outcome: a change that has
    happened returns its answer, and the cancellation is deferred.

    Args:
        request: the request.
        false_is_withdrawn: whether the object answers False to a call that was withdrawn before it ran, and to no
            other. This applies to methods of users' classes, which can be withdrawn while they wait for the worker.

    """
    async_call = AsyncCall(request)
    deferred = DeferredCancel()
    try:
        return await async_call.answer()
    except asyncio.CancelledError as cancelled:
        try:
            answer = await async_call.outcome()
        except (DThreadingError, RuntimeError, TypeError) as error:
            if isinstance(error, OutcomeUnknown):
                logger.warning("a call that was cancelled: %s", error)
            raise cancelled from None
        if answer is None or (false_is_withdrawn and answer.value is False):
            raise
        deferred.postpone(async_call.ignored or cancelled)
        return answer
    finally:
        async_call.leave()


def call_blocking(request: Request) -> Answer:
    """Makes a call from a plain function, and blocks its event loop until the answer comes.

    The timeout is one lease, since replacing a silent replica takes more than half a lease. A call that times out shows
    that the whole group is unreachable. Calls that follow it wait only for half of the `patience` setting, until one of
    them is answered.
    """
    client = runtime.client()
    if running_loop() is None:
        return client.call_ordered(request, client.answer_s())
    full_timeout = min(client.answer_s(), BLOCK_MAX_S)
    timeout = full_timeout
    if _unreachable_until:  # nearly always empty
        until = _unreachable_until.pop(client, 0.0)  # it is set again below if this call times out too
        if monotonic() < until:
            timeout = client.settings.patience / 2
    try:
        return client.call_ordered(request, timeout)
    except (GroupUnreachable, OutcomeUnknown):
        _unreachable_until[client] = monotonic() + full_timeout
        raise


# --- calls that need not be awaited ---


class SentCall:
    """A call that takes effect whether or not it is awaited. A failure that nobody awaits is logged."""

    __slots__ = ("_failure", "_is_reported", "_proxy", "_request", "_sleepers", "answer")

    def __init__(self, request: Request, proxy: object) -> None:
        self._request = request
        self._proxy = proxy  # never read: it keeps the object attached until the answer
        self._sleepers: list[LoopSleeper] = []
        self._failure: Exception | None = None
        self._is_reported = False
        """Whether `_failure` was raised or logged."""
        self.answer: Answer | None = None

    def __await__(self) -> Generator[object, None, None]:
        if self in _unanswered:
            sleeper = LoopSleeper(on_closed=None)
            self._sleepers.append(sleeper)
            if self in _unanswered:  # the answer may have come before the append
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
"""The calls of `send_call` that are in flight."""


def send_call(request: Request, proxy: object) -> SentCall:
    """Sends a call that returns no value. It blocks until the answer only without a running loop or at `SENT_MAX`.

    Args:
        request: the request.
        proxy: is kept alive until the answer.

    """
    sent = SentCall(request, proxy)
    if running_loop() is None or len(_unanswered) >= SENT_MAX:
        client = runtime.client()
        if client.may_wait():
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
    return SentCall(request, proxy=None)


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
    in_flight = list(_unanswered)  # their failures are logged here, since their finalizers would run too late
    if not in_flight:
        return
    until = monotonic() + runtime.client().settings.lease
    while _unanswered and monotonic() < until:
        sleep(EXIT_POLL_S)
    for sent in list(_unanswered):
        logger.error("%s may not have happened: the process ends, and the group has not answered", sent)
    for sent in in_flight:
        sent.log_failure()


runtime.exit_hooks.append(_wait_for_answers)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_unanswered.clear)

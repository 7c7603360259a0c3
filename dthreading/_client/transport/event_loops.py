# SPDX-License-Identifier: Apache-2.0
"""The ways in which a coroutine calls the group, and what happens to such a call if its task is cancelled.

- `await_call` is for a call that can be undone, such as an acquire or a get. A cancelled task leaves it at once.
- `await_change` is for a change that cannot be undone. A cancelled task waits to learn whether it has happened.
- `send_call` returns at once, and the call takes effect whatever happens to its caller. It serves methods that are not
  coroutines in asyncio, such as `Event.set`.
- `call_blocking` blocks the loop for one round trip. It serves such methods if they return a value, as `qsize` does.

All these calls reach the group in the order in which they were made. `async_call.AsyncCall` does the work for the first
three, and gives finer control over a cancellation.
"""

import asyncio
import contextlib
import os
import sys
import weakref
from queue import Full
from typing import Final
lazy from collections.abc import AsyncIterator, Awaitable, Callable, Generator

from dthreading._client.process import deadlines
from dthreading._client.process import task_waits as _task_waits  # noqa: F401 - so that the service thread finds it loaded
from dthreading._client.process.logger import logger
from dthreading._client.settings import config
from dthreading._client.transport import life_cycle, runtime
from dthreading._client.transport.async_call import AsyncCall
from dthreading._client.transport.deferred_cancel import DeferredCancel
from dthreading._client.transport.loop_wakeups import LoopSleeper, running_loop
from dthreading._system.os_calls import NEVER, monotonic, sleep
from dthreading.errors import DThreadingError, GroupUnreachable, OutcomeUnknown, ShutDown
from dthreading.wire.limits import LANES_PER_SESSION_MAX
lazy from dthreading._client.session.calls import Answer, Request, Target

__all__ = [
    "AsyncCall",
    "DeferredCancel",
    "SentCall",
    "await_call",
    "await_change",
    "call_blocking",
    "in_turn",
    "replaces_cancellation",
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
"""The longest that `call_blocking` blocks an event loop for a silent group, however long the lease is."""

_unreachable_until: Final[weakref.WeakKeyDictionary[object, float]] = weakref.WeakKeyDictionary()
"""For each client whose last `call_blocking` timed out, until when the shorter timeout applies."""


async def await_call(
    request: Request, on_late_answer: Callable[[Answer], object] | None = None, seconds: float | None = None
) -> Answer:
    """Makes a call and awaits its answer, with the timeout `seconds`. A cancelled task leaves the call at once.

    The call is then undone, unless `on_late_answer` is given to take its answer.
    """
    async_call = AsyncCall(request, on_late_answer)
    try:
        if seconds:
            return await async_call.answer_within(seconds)
        return await async_call.answer()  # nothing is called after this, since an interrupt would lose the answer
    except BaseException:
        try:
            async_call.leave()
        finally:
            async_call.leave()  # does nothing, unless the first was interrupted
        raise


async def await_change(
    request: Request, *, false_is_withdrawn: bool = False, seconds: float | None = None, raises_unknown: bool = False
) -> Answer:
    """Makes a change that cannot be undone, and awaits its answer.

    If the task is cancelled, it still waits for the outcome. A change that has happened returns its answer, and the
    cancellation is deferred.

    Args:
        request: the request.
        false_is_withdrawn: whether the object answers False to a call that was withdrawn before it ran, and to no
            other. This applies to methods of users' classes, which can be withdrawn while they wait for the worker.
        seconds: the timeout of a call that parks, as for `Client.call`.
        raises_unknown: whether an unknown outcome also defers a cancellation, and is raised instead of logged.

    """
    async_call = AsyncCall(request)
    deferred = DeferredCancel()
    try:
        if seconds is not None:
            return await async_call.answer_within(seconds)
        return await async_call.answer()
    except asyncio.CancelledError as cancelled:
        try:
            answer = await async_call.outcome(is_reported=raises_unknown)
        except OutcomeUnknown as error:
            if raises_unknown:
                deferred.postpone(async_call.ignored or cancelled)
                raise
            logger.warning("a call that was cancelled: %s", error)
            raise cancelled from None
        except DThreadingError, RuntimeError, TypeError, Full, ShutDown:  # a withdrawn put is refused with Full
            raise cancelled from None
        if answer is None or (false_is_withdrawn and answer.value is False):
            raise
        deferred.postpone(async_call.ignored or cancelled)
        return answer
    finally:
        async_call.leave()


@contextlib.asynccontextmanager
async def in_turn(lock: asyncio.Lock, target: Target) -> AsyncIterator[None]:
    """Holds the local `lock`, by which the tasks of one loop take turns in calling `target`.

    The wait for the lock ends at the caller's `dthreading.deadline`, unless the embedded group is still starting.
    """
    if not lock.locked():
        await lock.acquire()
    elif runtime.client(target.group).is_starting():
        await lock.acquire()
        deadlines.restart()
    else:
        try:
            async with asyncio.timeout(deadlines.at_most(NEVER)):
                await lock.acquire()
        except TimeoutError:
            raise GroupUnreachable(f"{target}: an earlier call of this loop had not ended by the deadline") from None
    try:
        yield
    finally:
        lock.release()


def call_blocking(request: Request) -> Answer:
    """Makes a call from a plain function, and blocks its event loop until the answer comes.

    The timeout is one lease, since replacing a silent replica takes more than half a lease. A call that times out shows
    that the whole group is unreachable. Calls that follow it wait only for half of the `patience` setting, until one of
    them is answered.
    """
    client = runtime.client(request.target.group)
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
    except GroupUnreachable, OutcomeUnknown:
        if not deadlines.has_passed():  # the caller's own deadline may be too short for a healthy group
            _unreachable_until[client] = monotonic() + full_timeout
        raise


# --- Calls that need not be awaited


class SentCall:
    """A call that takes effect whether or not a task awaits it.

    A failure that nobody awaits is logged. So is the failure of a release or a `task_done` that a task awaits while it
    is being cancelled, since raising it would hide the cancellation.
    """

    __slots__ = (
        "_failure",
        "_is_reported",
        "_proxy",
        "_request",
        "_sleepers",
        "answer",
        "call",
        "explain",
        "log_ignored",
    )

    call: AsyncCall
    """Set before the call is added to `_unanswered`."""

    def __init__(self, request: Request, proxy: object) -> None:
        self._request = request
        self._proxy = proxy  # never read: it keeps the object attached until the answer
        self._sleepers: list[LoopSleeper] = []
        self._failure: Exception | None = None
        self._is_reported = False
        """Whether `_failure` was raised or logged."""
        self.answer: Answer | None = None
        self.explain: Callable[[Request, Exception], Exception] | None = None
        """Returns the error that an await raises for a failure."""
        self.log_ignored: Callable[[Request, Exception], None] | None = None
        """Decides what to log of a failure that the call's policy ignores."""

    def __await__(self) -> Generator[object]:
        while self in _unanswered:
            try:
                seconds = self.call.check_deadline()
            except life_cycle.ReleaseOverdue as error:
                if life_cycle.needs_result(self._request.operation):
                    raise OutcomeUnknown(*error.args) from None
                return
            except DThreadingError:
                self._is_reported = True
                raise
            sleeper = LoopSleeper(on_closed=None)
            self._sleepers.append(sleeper)
            if self in _unanswered:  # the answer may have come before the append
                woken = self.call.woken(sleeper) if seconds == NEVER else self.call.woken_within(sleeper, seconds)
                yield from woken.__await__()
        if self._failure is not None:
            self._is_reported = True
            failure = self._failure if self.explain is None else self.explain(self._request, self._failure)
            gives_back = self._request.policy.gives_back or self._request.operation == "release"
            if not (gives_back and replaces_cancellation(failure, sys.exception())):
                raise failure
            self.log_beside_cancellation(failure)

    def log_beside_cancellation(self, failure: BaseException) -> None:
        """Logs a failure that is not raised, since it `replaces_cancellation`."""
        logger.warning("%s failed while its task was being cancelled: %s", self, str(failure))

    def __del__(self) -> None:
        if self._failure is not None:
            self.log_failure()

    def log_failure(self) -> None:
        """Logs the failure, unless it was already raised or logged."""
        if self._failure is None or self._is_reported:
            return
        self._is_reported = True
        if not self._request.policy.is_ignored:
            logger.error("%s failed, and no caller is waiting to receive the error: %s", self, self._failure)
        elif self.log_ignored is not None:
            self.log_ignored(self._request, self._failure)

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


def replaces_cancellation(failure: BaseException, handled: BaseException | None) -> bool:
    """Returns whether raising `failure` would take the place of a cancellation, as it may in a `finally`.

    `handled` is the exception that the caller is handling. A task that catches the error would never end.
    """
    return isinstance(failure, DThreadingError) and isinstance(handled, asyncio.CancelledError)


_unanswered: Final[set[SentCall]] = set()
"""The calls of `send_call` that are in flight."""


def send_call(request: Request, proxy: object) -> SentCall:
    """Sends a call that returns no value. It blocks until the answer only without a running loop or at `SENT_MAX`.

    The policy's `on_sent` is called if the call goes ahead, with or without an interrupt. It must be a C function, so
    that no interrupt can come between the two.

    Args:
        request: the request.
        proxy: is kept alive until the answer.

    """
    sent = SentCall(request, proxy)
    if running_loop() is None or len(_unanswered) >= SENT_MAX:
        client = runtime.client(request.target.group)
        if client.may_wait():
            on_sent = request.policy.on_sent
            answer = client.call_ordered(request, client.settings.lease)
            if on_sent is not None:
                on_sent()
            sent.set_outcome(answer)
            return sent
    sent.call = AsyncCall(request)
    try:
        _unanswered.add(sent)
        sent.call.run(sent.set_outcome)
    except BaseException:
        _unanswered.discard(sent)
        raise
    return sent


def send_blocking(request: Request) -> SentCall:
    """Makes a blocking call whose error the caller must get at once, and returns an awaitable that is already done.

    The policy's `on_sent` is as for `send_call`.
    """
    on_sent = request.policy.on_sent
    call_blocking(request)
    if on_sent is not None:
        on_sent()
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
    """Waits at exit for the calls of `send_call`, since a program may end right after a `set()`."""
    in_flight = list(_unanswered)  # their failures are logged here, since their finalizers would run too late
    if not in_flight:
        return
    lease_s = config.current().lease
    until = monotonic() + lease_s
    for client in _real_clients():
        client.service.send_keepalive()  # makes the leader log the end of a task that it is holding back
    if all(client.waits.wait_for_outbox() for client in _real_clients()):
        until = monotonic() + lease_s  # the time behind this process's uploads does not count
    while _unanswered and monotonic() < until:
        sleep(EXIT_POLL_S)
    for sent in list(_unanswered):
        logger.error("%s may not have happened: the process ends, and the group has not answered", sent)
    for sent in in_flight:
        sent.log_failure()


def _give_back_signals() -> None:
    """Undoes, at exit, the semaphore acquires of tasks whose loop has stopped.

    The service thread confirms a granted signal even for a task that never runs again, so the signal would be lost.
    """
    for client in _real_clients():
        session = client.service.session
        if session is not None and not session.over:
            for call in session.uncollected_signals():
                if isinstance(call.wake, AsyncCall):
                    call.wake.undo_if_loop_has_stopped()


def _real_clients() -> list[runtime.Client]:
    """Returns the process's clients, except one of another class that a test has installed."""
    clients: list[object] = list(runtime.clients.values())
    return [client for client in clients if isinstance(client, runtime.Client)]


runtime.exit_hooks.extend([_give_back_signals, _wait_for_answers])
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_unanswered.clear)

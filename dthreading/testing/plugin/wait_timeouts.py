# SPDX-License-Identifier: Apache-2.0
"""Interrupts a test's wait for a shared object when it is overdue, or when another worker has failed.

`Waits` handles the calls that block the main thread. A background thread polls the registered checks. When a check
returns an error, the thread signals the main thread, whose signal handler raises the error inside the waiting call. The
call is then undone, as after Ctrl-C.

Under gevent, threads are greenlets, which cannot be signalled. There the error is thrown into the greenlet. Under
eventlet, the current thread is never `threading.main_thread()`, so no wait is interrupted.

`awaited_waits_limited` handles the waits of coroutines. Only the *main task* is limited: the one that `asyncio.run` or
`run_until_complete` runs in the main thread. Other tasks, like other threads and forked children, may wait in the
background for as long as the test lasts. The time counts only while the main task is alone in its loop, since another
task may be running the test's steps, or may enforce a timeout.
"""

# ruff: noqa: SLF001 - the client has no hooks for this, since only tests need them

import _thread
import asyncio
import contextlib
import os
import signal
import sys
import threading
import time
import weakref
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final, NamedTuple

import pytest

from dthreading._client.locks.async_shared import SharedCondition, SharedLock
from dthreading._client.process.task_waits import has_anyio_deadline, has_timeout_block
from dthreading._client.session.calls import Answer, Deadline, Target
from dthreading._client.transport.async_call import AsyncCall
from dthreading._client.transport.loop_wakeups import running_loop
from dthreading._system.os_calls import daemon_thread
from dthreading._system.platforms import IS_POSIX

# --- Waits that block

POLL_S: Final = 0.2
"""How often a wait is checked."""

WAKE: Final = getattr(signal, "SIGURG", signal.SIGTERM)
"""The signal that interrupts the main thread.

Few programs use SIGURG, and it is ignored by default. Windows lacks it, but never sends SIGTERM, which is free there.
"""


class Wait(NamedTuple):
    """A call of the main thread that may wait in the group."""

    subject: str
    """The object, as KIND NAME."""
    number: int
    """The number of this wait among the test's waits for that object, beginning at 1."""
    timeout: float | None
    since: float
    """The time at which the wait began, by `time.monotonic`."""


type _Check = Callable[[Wait], Exception | None]
"""Returns the error with which to interrupt a wait, or None to let it continue."""


class _Interruption(NamedTuple):
    """A wait to interrupt, and the error to raise in it."""

    wait: Wait
    error: Exception


def _wake_main_thread() -> None:
    if IS_POSIX:
        main_id = threading.main_thread().ident
        assert main_id is not None
        signal.pthread_kill(main_id, WAKE)
    else:
        _thread.interrupt_main(WAKE)


class Waits:
    """Tracks the waits of the main thread, and interrupts them."""

    def __init__(self) -> None:
        self.present: Wait | None = None
        """The wait that the main thread is in, if any."""
        self.counts: Counter[str] = Counter()
        """How often the current test has waited for each object. The plugin clears it before each test."""
        self._checks: list[_Check] = []
        self._interruption: _Interruption | None = None
        """The interruption that the polling thread leaves for the signal handler."""
        self._polling_pid = 0
        """The id of the process in which the polling thread runs; a forked child needs its own."""
        self._main_native_id = 0
        self._main_greenlet: Any = None
        """The greenlet that runs the test, if the package greenlet is in use."""

    def begin(self, subject: str, timeout: float | None) -> None:
        """Records that the main thread may be waiting, until `end` is called."""
        self.counts[subject] += 1
        self.present = Wait(subject, self.counts[subject], timeout, time.monotonic())

    def end(self) -> None:
        """Records that the main thread's call has returned."""
        self.present = None

    @contextlib.contextmanager
    def checked_by(self, check: _Check) -> Iterator[None]:
        """Polls `check` with the main thread's wait while the body runs. If it returns an error, the wait raises it.

        Outside the main thread this does nothing, since no signal handler can be installed there.
        """
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        self._main_native_id = threading.get_native_id()
        if greenlet := sys.modules.get("greenlet"):
            self._main_greenlet = greenlet.getcurrent()
        if self._polling_pid != os.getpid():
            self._polling_pid = os.getpid()
            daemon_thread(self._poll, "dthreading-waits").start()
        former = signal.signal(WAKE, self._raise_if_still_waiting)
        self._checks.append(check)
        try:
            yield
        finally:
            self._checks.remove(check)
            signal.signal(WAKE, former or signal.SIG_DFL)  # None stands for a handler that Python did not install

    def _poll(self) -> None:
        with contextlib.suppress(OSError, ValueError):  # a check has lost its connection: the run is over
            while True:
                wait = self.present
                time.sleep(POLL_S)
                if wait is not None:  # only a wait that lasts for a whole interval is checked
                    self._run_checks(wait)

    def _run_checks(self, wait: Wait) -> None:
        for check in list(self._checks):
            if wait is not self.present:
                return
            if error := check(wait):
                self._interrupt(_Interruption(wait, error))

    def _interrupt(self, interruption: _Interruption) -> None:
        is_green = threading.get_native_id() == self._main_native_id
        if is_green:
            _thread.start_new_thread(self._throw_if_still_waiting, (interruption,))
        else:
            self._interruption = interruption
            _wake_main_thread()

    def _throw_if_still_waiting(self, interruption: _Interruption) -> None:
        """Raises the error in the test's greenlet. It needs a thread of its own, since `throw` does not return."""
        if interruption.wait is self.present:
            self._main_greenlet.throw(interruption.error)

    def _raise_if_still_waiting(self, *_: object) -> None:
        """The signal handler. It raises the error in the main thread, unless the wait has ended meanwhile."""
        interruption, self._interruption = self._interruption, None
        if interruption is not None and interruption.wait is self.present:
            raise interruption.error


# --- Waits of coroutines


@contextlib.contextmanager
def awaited_waits_limited(seconds: Callable[[], float], error_for: Callable[[str], Exception]) -> Iterator[None]:
    """In the body, a wait of the main task that has no timeout raises `error_for("KIND NAME")` after `seconds()`."""
    main_task = _MainTask()
    answer = AsyncCall.answer
    wait = SharedCondition.wait

    async def limited[T](call: Awaitable[T], target: Target) -> T:
        if not main_task.is_current() or main_task.is_limited:
            return await call
        limit = asyncio.timeout(None)
        try:
            async with limit:
                with main_task.limited_by(limit, seconds):
                    return await call
        except TimeoutError:
            if limit.expired():
                raise error_for(f"{target.kind} {target.name}") from None
            raise

    async def limited_answer(call: AsyncCall, deadline: Deadline | None = None) -> Answer:
        if deadline is not None or not call._request.policy.parks:
            return await answer(call, deadline)
        return await limited(answer(call), call._request.target)

    async def limited_wait(condition: SharedCondition, lock: SharedLock) -> bool:
        """Limits a condition's wait as a whole, since only a cancellation makes it reacquire its lock."""
        return await limited(wait(condition, lock), condition.target)

    with pytest.MonkeyPatch.context() as patch:
        main_task.follow(patch)
        patch.setattr(AsyncCall, "answer", limited_answer)
        patch.setattr(SharedCondition, "wait", limited_wait)
        yield


class _MainTask:
    """Knows the main task, and the blocks of `asyncio.timeout` that it is in. asyncio has no query for either."""

    def __init__(self) -> None:
        self._awaited: object = None
        """The task or the coroutine that the main thread's loop was last given."""
        self._pid = os.getpid()
        self._timeouts: set[asyncio.Timeout] = set()
        self._next_check: asyncio.TimerHandle | None = None

    @property
    def is_limited(self) -> bool:
        """Whether the main task is in the body of `limited_by`."""
        return self._next_check is not None

    def is_current(self) -> bool:
        """Whether the caller is the main task."""
        task = asyncio.current_task() if running_loop() and os.getpid() == self._pid else None
        return task is not None and (task is self._awaited or task.get_coro() is self._awaited)

    @contextlib.contextmanager
    def limited_by(self, limit: asyncio.Timeout, seconds: Callable[[], float]) -> Iterator[None]:
        """Lets `limit` expire once the calling task has been alone and without a timeout for `seconds()`."""
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()

        def check(since: float) -> None:
            if asyncio.all_tasks(loop) != {task} or self._has_timeout(task) or has_timeout_block(task, loop):
                since = time.monotonic()
            elif time.monotonic() - since > seconds():
                limit.reschedule(loop.time())
                return
            self._next_check = loop.call_later(POLL_S, weak_check, since)

        # Deadlock detection ignores a task that a timer refers to, since it may have a timeout (see `task_waits`).
        weak_check = weakref.proxy(check)
        self._next_check = loop.call_later(POLL_S, weak_check, time.monotonic())
        try:
            yield
        finally:
            self._next_check.cancel()
            self._next_check = None

    def follow(self, patch: pytest.MonkeyPatch) -> None:
        """Wraps the methods of asyncio that run a task, and that enter and leave a timeout."""
        run = asyncio.BaseEventLoop.run_until_complete
        enter = asyncio.Timeout.__aenter__
        leave = asyncio.Timeout.__aexit__

        def run_until_complete(loop: asyncio.BaseEventLoop, future: Any) -> Any:
            if threading.current_thread() is threading.main_thread():
                self._awaited = future
            return run(loop, future)

        async def enter_timeout(block: asyncio.Timeout) -> asyncio.Timeout:
            await enter(block)
            if self.is_current():
                self._timeouts.add(block)
            return block

        async def leave_timeout(block: asyncio.Timeout, *error: Any) -> None:
            self._timeouts.discard(block)
            await leave(block, *error)

        patch.setattr(asyncio.BaseEventLoop, "run_until_complete", run_until_complete)
        patch.setattr(asyncio.Timeout, "__aenter__", enter_timeout)
        patch.setattr(asyncio.Timeout, "__aexit__", leave_timeout)

    def _has_timeout(self, task: object) -> bool:
        return has_anyio_deadline(task) or any(timeout.when() is not None for timeout in self._timeouts)

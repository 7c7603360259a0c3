# SPDX-License-Identifier: Apache-2.0
"""Interrupts a test's wait for a shared object when another worker has failed, or when the wait is overdue.

A background thread polls the registered checks. When a check returns an error, the thread signals the main thread,
whose signal handler raises the error inside the waiting call. The call is then undone, as after Ctrl-C.
Under gevent, threads are greenlets, which cannot be signalled. There the error is thrown into the greenlet.
Under eventlet, the current thread is never `threading.main_thread()`, so no wait is interrupted.
"""

import _thread
import contextlib
import os
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from dthreading._system.os_calls import daemon_thread
from dthreading._system.platforms import IS_POSIX

__all__ = ["Wait", "Waits"]

POLL_S: Final = 0.2
"""The polling interval."""

WAKE: Final = getattr(signal, "SIGURG", signal.SIGTERM)
"""The signal that interrupts the main thread.

Few programs use SIGURG, and it is ignored by default. Windows lacks it, but never sends SIGTERM, which is free there.
"""


class Wait(NamedTuple):
    """A call of the main thread that may wait in the group."""

    subject: str
    """The object, as KIND NAME."""
    number: int
    """Which of the test's waits for that object this is, from 1."""
    timeout: float | None
    since: float
    """When it began, by `time.monotonic`."""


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
        """What the polling thread leaves for the signal handler."""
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

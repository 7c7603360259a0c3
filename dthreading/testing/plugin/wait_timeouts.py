# SPDX-License-Identifier: Apache-2.0
"""Interrupts a test's wait for a shared object once that is hopeless: another worker has failed, or it is overdue."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

__all__ = ["Wait", "Waits"]

POLL_S: Final = 0.2
"""The polling interval."""

WAKE: Final = signal.SIGURG
"""Interrupts the main thread, whose call is undone as after Ctrl-C. Few programs use it; by default it is ignored."""


class Wait(NamedTuple):
    """A call of the main thread that may wait in the group."""

    thing: str
    """As KIND NAME."""
    number: int
    """Which of the test's waits for that object this is, from 1."""
    timeout: float | None
    since: float


class Waits:
    """Tracks the waits of the main thread, and interrupts them."""

    def __init__(self) -> None:
        self.present: Wait | None = None
        self.counts: Counter[str] = Counter()
        self._judges: list[Callable[[Wait], Exception | None]] = []
        self._outcome: tuple[Wait, Exception] | None = None
        self._watched = 0
        """The id of the process in which the polling thread runs; a forked child needs its own."""

    def begin(self, thing: str, timeout: float | None) -> None:
        """Records that the main thread may be waiting, until `present` is cleared."""
        self.counts[thing] += 1
        self.present = Wait(thing, self.counts[thing], timeout, time.monotonic())

    @contextlib.contextmanager
    def judged_by(self, judge: Callable[[Wait], Exception | None]) -> Iterator[None]:
        """While the body runs, `judge` is polled about each lasting wait. The waiting call raises what it returns."""
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        if self._watched != os.getpid():
            self._watched = os.getpid()
            threading.Thread(target=self._watch, name="dthreading-waits", daemon=True).start()
        former = signal.signal(WAKE, self._wake)
        self._judges.append(judge)
        try:
            yield
        finally:
            self._judges.remove(judge)
            signal.signal(WAKE, former or signal.SIG_DFL)

    def _watch(self) -> None:
        with contextlib.suppress(OSError, ValueError):  # the run is over, and the server is gone
            while True:
                wait = self.present
                time.sleep(POLL_S)
                for judge in list(self._judges):
                    if wait is not None and wait is self.present and (error := judge(wait)):
                        self._outcome = wait, error
                        signal.pthread_kill(threading.main_thread().ident or 0, WAKE)

    def _wake(self, *_: object) -> None:
        outcome, self._outcome = self._outcome, None
        if outcome is not None:
            wait, error = outcome
            if wait is self.present:
                raise error

# SPDX-License-Identifier: Apache-2.0
"""Ends a test's wait at a shared object when it is in vain: whoever was to end it has failed, or is long overdue."""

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

LOOK_S: Final = 0.2
"""Between two looks at a wait."""

WAKE: Final = signal.SIGURG
"""Wakes the main thread, whose call is undone as after Ctrl-C. Hardly anybody else uses it, and by default it is
ignored."""


class Wait(NamedTuple):
    """A call of the main thread that may wait in the group."""

    thing: str
    """As KIND NAME."""
    number: int
    """It is the test's first, second, ... at that thing."""
    timeout: float | None
    since: float


class Waits:
    """Those of this process's tests."""

    def __init__(self) -> None:
        self.present: Wait | None = None
        self.counts: Counter[str] = Counter()
        self._judges: list[Callable[[Wait], Exception | None]] = []
        self._verdict: tuple[Wait, Exception] | None = None
        self._watched = 0
        """The process that has a thread which looks."""

    def begin(self, thing: str, timeout: float | None) -> None:
        """The main thread may wait there from now on, until `present` is cleared."""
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
        with contextlib.suppress(OSError, ValueError):  # the run has ended, and nobody can be asked
            while True:
                wait = self.present
                time.sleep(LOOK_S)
                for judge in list(self._judges):
                    if wait is not None and wait is self.present and (error := judge(wait)):
                        self._verdict = wait, error
                        signal.pthread_kill(threading.main_thread().ident or 0, WAKE)

    def _wake(self, *_: object) -> None:
        verdict, self._verdict = self._verdict, None
        if verdict is not None and verdict[0] is self.present:
            raise verdict[1]

# SPDX-License-Identifier: Apache-2.0
"""The clock of the in-process group, which a test can advance."""

import _thread
import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from dthreading._client.process import deadlines

__all__ = ["Clock"]


class _Sleeper(NamedTuple):
    """The arguments of a `wait` in progress."""

    until: float
    wake: _thread.LockType


class Clock:
    """Runs with real time, and jumps forward on `advance`.

    Args:
        on_advance: called with the seconds of each jump, before any waiting thread is woken.

    """

    def __init__(self, on_advance: Callable[[float], object]) -> None:
        self._on_advance = on_advance
        self._ahead_s = 0.0
        self._sleepers: dict[int, _Sleeper] = {}
        """Each `wait` in progress, under a unique number."""
        self._numbers = itertools.count()
        self._advance_lock = threading.Lock()

    def now(self) -> float:
        """As `time.monotonic`."""
        return time.monotonic() + self._ahead_s

    def time(self) -> float:
        """As `time.time`."""
        return time.time() + self._ahead_s

    def advance(self, seconds: float) -> None:
        """Moves the clock forward, as if all processes were paused for `seconds`. Leases and deadlines may expire."""
        if seconds < 0:
            raise ValueError(f"time does not go back: {seconds}")
        with self._advance_lock:
            self._ahead_s += seconds
            deadlines.advance(seconds)
            self._on_advance(seconds)
            for until, wake in list(self._sleepers.values()):
                if until <= self.now():
                    with contextlib.suppress(RuntimeError):  # the lock is already released
                        wake.release()

    def wait(self, wake: _thread.LockType, until: float | None) -> None:
        """Blocks until the lock `wake` is released, or until `now()` reaches `until` unless that is None.

        `wake` must be locked. `advance` may release it too, so its release does not prove that an answer has come.
        """
        if until is None:
            wake.acquire()
            return
        number = next(self._numbers)
        # Register before reading the time, so that no jump is missed: a later jump releases `wake`, and an earlier
        # jump is included in `now()`.
        self._sleepers[number] = _Sleeper(until, wake)
        try:
            wake.acquire(timeout=max(0.0, until - self.now()))
        finally:
            del self._sleepers[number]

    @contextlib.contextmanager
    def waking(self, wake: _thread.LockType, until: float) -> Iterator[None]:
        """Makes `advance` release `wake` when it passes `until`, for a coroutine, which cannot block in `wait`."""
        number = next(self._numbers)
        self._sleepers[number] = _Sleeper(until, wake)
        try:
            yield
        finally:
            del self._sleepers[number]

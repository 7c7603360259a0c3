# SPDX-License-Identifier: Apache-2.0
"""The clock of the in-process group, which a test can advance."""

from __future__ import annotations

import _thread
import contextlib
import itertools
import threading
import time
from collections.abc import Callable

__all__ = ["Clock"]


class Clock:
    """Runs with real time, and jumps forward on `advance`.

    Args:
        moved: called with each jump, before any sleeper wakes.

    """

    def __init__(self, moved: Callable[[float], object]) -> None:
        self._moved = moved
        self._ahead = 0.0
        self._sleepers: dict[int, tuple[float, _thread.LockType]] = {}
        self._numbers = itertools.count()
        self._moving = threading.Lock()

    def now(self) -> float:
        """As `time.monotonic`."""
        return time.monotonic() + self._ahead

    def time(self) -> float:
        """As `time.time`."""
        return time.time() + self._ahead

    def advance(self, seconds: float) -> None:
        """Moves the clock forward, with all processes silent meanwhile. Leases and timeouts up to that long expire."""
        if seconds < 0:
            raise ValueError(f"time does not go back: {seconds}")
        with self._moving:
            self._ahead += seconds
            self._moved(seconds)
            for until, wake in list(self._sleepers.values()):
                if until <= self.now():
                    with contextlib.suppress(RuntimeError):  # it is awake already
                        wake.release()

    def wait(self, wake: _thread.LockType, until: float | None) -> None:
        """Returns when `wake` is released, or at `until`."""
        if until is None:
            wake.acquire()
            return
        number = next(self._numbers)
        self._sleepers[number] = until, wake  # a later jump wakes it, and an earlier one is in `now`
        try:
            wake.acquire(True, max(0.0, until - self.now()))
        finally:
            del self._sleepers[number]

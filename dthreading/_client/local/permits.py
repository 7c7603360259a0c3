# SPDX-License-Identifier: Apache-2.0
"""The state of a private semaphore: `threading.Semaphore` around a `Monitor`, with a limit that can change."""

from __future__ import annotations

import threading

from dthreading._client.local.monitor import Monitor

__all__ = ["Permits"]


class Permits(threading.Semaphore):
    """`acquire` is the standard library's, which needs a `_value` that is never negative."""

    def __init__(self, value: int, *, is_bounded: bool) -> None:
        super().__init__(value)
        self._cond = Monitor()
        self.is_bounded = is_bounded
        self.made_with = self.limit = value
        self.excess = 0
        """How many more permits are held than a lowered limit allows. So many releases free none."""

    @property
    def taken(self) -> int:
        """How many more were acquired than released."""
        return self.limit - self._value + self.excess

    def release(self, n: int = 1) -> None:
        """As `threading.Semaphore.release`, or that of `BoundedSemaphore`."""
        if n < 1:
            raise ValueError("n must be one or more")
        with self._cond:
            if self.is_bounded and self._value - self.excess + n > self.limit:
                raise ValueError("Semaphore released too many times")
            if self.excess:
                self._add(n)
            else:
                self._value += n
                self._cond.notify(n)

    def resize(self, limit: int) -> None:
        """Changes the number of permits."""
        with self._cond:
            added, self.limit = limit - self.limit, limit
            self._add(added)

    def _add(self, n: int) -> None:
        free = self._value - self.excess + n
        self._value, self.excess = max(0, free), max(0, -free)
        self._cond.notify(self._value)

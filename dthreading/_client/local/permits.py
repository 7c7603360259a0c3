# SPDX-License-Identifier: Apache-2.0
"""The state of a private semaphore: its permits under a `Monitor`, with a limit that can change."""

from __future__ import annotations

from dthreading._client.local.monitor import Monitor

__all__ = ["Permits"]


class Permits:
    """As `threading.Semaphore`, except that an interrupt never loses a permit."""

    def __init__(self, value: int, *, is_bounded: bool) -> None:
        self._cond = Monitor()
        self._value = value
        """How many are free. Negative while more are held than a lowered limit allows."""
        self.is_bounded = is_bounded
        self.made_with = self.limit = value

    @property
    def taken(self) -> int:
        """How many more were acquired than released."""
        return self.limit - self._value

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """As `threading.Semaphore.acquire`."""
        if not blocking and timeout is not None:
            raise ValueError("can't specify timeout for non-blocking acquire")
        taken = False
        try:
            with self._cond:
                if self._value > 0 or (blocking and self._cond.wait_for(lambda: self._value > 0, timeout)):
                    self._value -= 1
                    taken = True
            return taken
        except BaseException:
            with self._cond.lock:
                if taken and self._cond.closed is None:
                    self._value += 1
                self._cond.notify()  # this thread may have been woken for a permit
            raise

    def release(self, n: int = 1, released: list[int] | None = None) -> None:
        """As `threading.Semaphore.release`, or that of `BoundedSemaphore`. `released` gets `n` in the same step."""
        if n < 1:
            raise ValueError("n must be one or more")
        with self._cond:
            if self.is_bounded and self._value + n > self.limit:
                raise ValueError("Semaphore released too many times")
            self._cond.notify(n)  # first, so that an interrupt after the change leaves nobody asleep
            self._value += n
            if released is not None:
                released.append(n)

    def resize(self, limit: int) -> None:
        """Changes the number of permits."""
        with self._cond:
            self._cond.notify(limit - self.limit)
            self._value, self.limit = self._value + limit - self.limit, limit

# SPDX-License-Identifier: Apache-2.0
"""The state of a private semaphore: its permits under a `Monitor`, with a limit that can change."""

from __future__ import annotations

from dthreading._client.local.monitor import Monitor
from dthreading._client.primitives.arguments import check_blocking

__all__ = ["Permits"]


class Permits:
    """As `threading.Semaphore`, except that an interrupt, such as Ctrl-C, never loses a permit.

    Once the semaphore is shared with other processes, the monitor is closed and every method raises `Moved`.
    """

    def __init__(self, value: int, *, is_bounded: bool) -> None:
        self._cond = Monitor()
        """`Monitored` finds the monitor under this name, which the classes of `threading` use."""
        self._value = value
        """The number of free permits. Negative while more are held than a lowered limit allows."""
        self.is_bounded = is_bounded
        self.initial_limit = value
        """The constructor's value, with which the semaphore is created in the group even after a `resize`."""
        self.limit = value
        """The number of permits, free or held."""

    @property
    def taken(self) -> int:
        """The number of permits that are held. Negative if more were released than acquired."""
        return self.limit - self._value

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """As `threading.Semaphore.acquire`."""
        if blocking is not True:
            check_blocking(blocking, timeout)
        taken = False
        try:
            with self._cond:
                is_free = self._value > 0
                if not is_free and blocking:
                    is_free = self._cond.wait_for(lambda: self._value > 0, timeout)
                if is_free:
                    self._value -= 1
                    taken = True
            return taken
        except BaseException:
            # The monitor would raise if it is closed, so its bare lock is used. A closed state must not change.
            with self._cond.lock:
                if taken and not self._cond.is_closed:
                    self._value += 1
                self._cond.notify()  # this thread may have been woken for a permit
            raise

    def release(self, n: int = 1, released: list[int] | None = None) -> None:
        """As `threading.Semaphore.release`, or that of `BoundedSemaphore`.

        If `released` is given, `n` is appended to it in the same step, so an interrupted caller can tell the outcome.
        """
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
            added = limit - self.limit
            self._cond.notify(added)  # first, as in `release`; it wakes nobody if the limit is lowered
            self._value, self.limit = self._value + added, limit  # together, so that `taken` is always right

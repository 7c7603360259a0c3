# SPDX-License-Identifier: Apache-2.0
"""What the service thread does about an error that nobody foresaw: a function of the system that a test has replaced, a
library that has changed what threads are.

It must neither end nor spin, since all callers rest on it. So it says once what is wrong, gives its connection up, and
tries again ever more slowly until all is well.
"""

from __future__ import annotations

import _thread
import contextlib
from typing import TYPE_CHECKING, Final

from dthreading.connection.notifier import complain, logger
from dthreading.errors import DThreadingError, GroupUnreachable

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.connection.dialer import Dialer
    from dthreading.session import ClientSession

__all__ = ["ServiceErrors"]

PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 0.5
"""Between two tries; doubled from the one to the other. So much later than it might the client comes back."""

SETTLED_S: Final = 10.0
"""After so long without an error the next one is news."""


class ServiceErrors:
    """Those of one service thread.

    Args:
        dialer: whose connection is given up.
        clock: seconds.

    """

    def __init__(self, dialer: Dialer, clock: Callable[[], float]) -> None:
        self._dialer = dialer
        self._clock = clock
        self._pause_s = PAUSE_S_MIN
        self._last_at = float("-inf")
        self._said: set[type[BaseException]] = set()
        self._never = _thread.allocate_lock()
        """Stays taken: to wait for it is a sleep that nobody can have replaced."""
        self._never.acquire()

    def one(self, error: BaseException, session: ClientSession | None) -> None:
        """A turn has ended with `error`. Returns when it is time for the next, and raises nothing."""
        now = self._clock()
        if now - self._last_at > SETTLED_S:
            self._pause_s = PAUSE_S_MIN
            self._said.clear()
        self._last_at = now
        if type(error) not in self._said:
            self._said.add(type(error))
            self._say(error)
        why = str(error) if isinstance(error, DThreadingError) else f"{type(error).__name__} in the client: {error}"
        with contextlib.suppress(BaseException):
            self._dialer.drop(session, now, why)
        if self._dialer.trouble is None:
            self._dialer.trouble = GroupUnreachable(why)
        self._never.acquire(True, self._pause_s)
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)

    @staticmethod
    def _say(error: BaseException) -> None:
        try:
            if isinstance(error, DThreadingError):
                logger.warning("%s", error)
            else:
                logger.error("an error in the client's service thread, which goes on trying", exc_info=error)
        except BaseException:  # noqa: BLE001 - a record factory of the user's
            complain()

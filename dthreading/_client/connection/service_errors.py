# SPDX-License-Identifier: Apache-2.0
"""Recovery from unexpected errors in the service thread, as when a test has patched a system call, or a library has
replaced threads.

All callers depend on that thread, so it must neither exit nor spin. It logs the error once, drops its connection, and
retries with backoff.
"""

import contextlib
from typing import Final
lazy from collections.abc import Callable

from dthreading._client.process.logger import call_and_report, logger
from dthreading._system.os_calls import NEVER, BlockedByPatch, sleep
from dthreading.errors import DThreadingError, GroupUnreachable
lazy from dthreading._client.connection.dialer import Dialer
lazy from dthreading._client.session.core import ClientSession

__all__ = ["ServiceErrors"]

PAUSE_S_MIN: Final = 0.05
"""The pause after the first failed iteration. It doubles with each further failure."""

PAUSE_S_MAX: Final = 0.5
"""The longest pause, which bounds how late the client recovers."""

RECOVERED_S: Final = 10.0
"""After this long without an error, the pause is reset and errors are logged again."""


class ServiceErrors:
    """The error state of one service thread.

    Args:
        dialer: its connection is dropped after an error.
        clock: returns seconds.

    """

    def __init__(self, dialer: Dialer, clock: Callable[[], float]) -> None:
        self._dialer = dialer
        self._clock = clock
        self._pause_s = PAUSE_S_MIN
        self._last_at = -NEVER
        self._logged: set[type[BaseException]] = set()

    def recover(self, error: BaseException, session: ClientSession | None) -> None:
        """Handles an error that has ended an iteration. Returns when the next iteration is due, and never raises.

        `session` is None if the client has none.
        """
        now = self._clock()
        if now - self._last_at > RECOVERED_S:
            self._pause_s = PAUSE_S_MIN
            self._logged.clear()
        self._last_at = now
        if type(error) not in self._logged:
            self._logged.add(type(error))
            call_and_report(self._log, error)  # the user's log record factory may raise
        why = str(error)
        if not isinstance(error, DThreadingError):
            why = f"{type(error).__name__} in the client: {error}"
        with contextlib.suppress(BaseException):  # the same cause may make this fail too
            self._dialer.drop(session, now, why)
        if not isinstance(error, DThreadingError) and not self._dialer.cluster:
            self._dialer.last_error = BlockedByPatch(why)
        elif self._dialer.last_error is None:
            self._dialer.last_error = GroupUnreachable(why)
        sleep(self._pause_s)
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)

    @staticmethod
    def _log(error: BaseException) -> None:
        if isinstance(error, DThreadingError):
            logger.warning("%s", error)
        else:
            logger.error("an error in the client's service thread, which goes on trying", exc_info=error)

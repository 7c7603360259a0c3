# SPDX-License-Identifier: Apache-2.0
"""Limits the time that the service thread spends on deadlock probes, since the same thread renews the lease.

An answer examines every timer of an event loop, so it can take longer than the replica waits between two probes.
"""

from typing import Final
lazy from collections.abc import Callable

from dthreading._client.connection import deadlock_reports
from dthreading._client.process.logger import logger
from dthreading._system.os_calls import NEVER
from dthreading.wire.codec import encode
from dthreading.wire.framing import frame
lazy from dthreading._client.session.core import ClientSession
lazy from dthreading.wire.messages import Probe

__all__ = ["ProbeBudget"]

ANSWER_S_MAX: Final = 1.0
"""The most time for one answer, during which the thread reads no replies. It is enough for over 50,000 timers."""

LEASE_SHARE_MAX: Final = 0.15
"""The largest part of a lease that one answer may take, so that it does not put the session in jeopardy."""

REUSE_FACTOR: Final = 9
"""An answer is reused for this many times as long as it took, so that probes get at most a tenth of the time."""

REUSE_S_MAX: Final = 15.0
"""The longest reuse. An answer takes any time if the process is suspended during it."""


class ProbeBudget:
    """Answers the probes of one client, whose lease is `lease_s`."""

    def __init__(self, lease_s: float) -> None:
        self._answer_s_max = min(ANSWER_S_MAX, LEASE_SHARE_MAX * lease_s)
        self._frame = b""
        """The latest answer."""
        self._session = 0
        """The id of the session that it describes."""
        self._reuse_until = -NEVER
        self._has_warned = False

    def answer(self, probe: Probe, session: ClientSession, clock: Callable[[], float]) -> bytes:
        """Returns the frame of a new answer, or of the latest one if the budget is used up.

        Without that repetition, the answers of two slow processes would expire in turn, and a deadlock between them
        would never be found. The replica ignores the waits that have ended meanwhile.
        """
        began = clock()
        if began < self._reuse_until and session.id == self._session:
            return self._frame

        def check_time() -> None:
            if clock() - began > self._answer_s_max:
                self._warn_once()
                raise TimeoutError

        self._frame = frame(encode(deadlock_reports.answer(probe, session, check_time)))
        self._session = session.id
        ended = clock()
        self._reuse_until = ended + min(REUSE_FACTOR * (ended - began), REUSE_S_MAX)
        return self._frame

    def _warn_once(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "the waits and timers of this process could not all be examined within %.2g s, "
                "so a cycle among them may not be reported",
                self._answer_s_max,
            )

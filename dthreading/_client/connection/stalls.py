# SPDX-License-Identifier: Apache-2.0
"""Detects that the service thread is starved, so that its own delays are not blamed on the group.

The thread releases the GIL in each system call. While another thread runs C calls that keep the GIL, every step of a
handshake or a renewal therefore takes as long as one of those calls. Such a delay is a *stall*. The thread counts as
starved from a stall until it has listened to the connection, on time, and has heard nothing.
"""

from __future__ import annotations

from typing import Final

from dthreading._system.os_calls import NEVER

__all__ = ["STALL_S", "Stalls"]

STALL_S: Final = 0.1
"""The shortest delay that counts. Shorter ones fit into all timeouts, even if every step has one."""

IO_STALLS_MAX: Final = 4
"""How many stalls a thread may have within one read or write."""

CONNECT_STALLS_MAX: Final = 60
"""How many stalls it may take to start the thread, connect, open a session and get one answer."""


class Stalls:
    """The recent stalls of one service thread. Any thread may read its attributes.

    Args:
        listen_s: how long the thread has to listen without a stall before silence is the group's fault.

    """

    def __init__(self, listen_s: float) -> None:
        self.longest_s = 0.0
        """The longest stall since the thread became starved; 0: it is not."""
        self.connect_s = 0.0
        """How much longer than usual a first call may take."""
        self.expected_at = NEVER
        """When the thread should next run. A reading of the clock that is `STALL_S` later shows a stall."""
        self.listen_until = NEVER
        """When silence ends the starvation."""
        self.is_excused = False
        """The thread is starved, and at its last poll the group had answered or owed no answer."""
        self._listen_s = listen_s
        self._stalled_at = 0.0

    @property
    def io_s(self) -> float:
        """How much longer than usual a read or write may take."""
        return IO_STALLS_MAX * self.longest_s

    def is_overdue(self, now: float) -> bool:
        """Whether the thread is in a stall right now."""
        return now - self.expected_at >= STALL_S

    def stalled(self, now: float) -> float:
        """Notes that the thread runs only now, later than expected. Returns the delay."""
        delay = now - self.expected_at
        self.longest_s = max(self.longest_s, delay)
        self.connect_s = CONNECT_STALLS_MAX * self.longest_s
        self._stalled_at = now
        self.listen(now)
        return delay

    def listen(self, now: float) -> None:
        """Starts the time for listening again, but not for ever: a replica that cannot serve may still greet."""
        self.listen_until = min(now, self._stalled_at + 2 * self._listen_s) + self._listen_s

    def heard_nothing(self, now: float) -> None:
        """Notes a poll in which nothing came from the group."""
        if now >= self.listen_until:
            self.longest_s = self.connect_s = 0.0
            self.listen_until, self.is_excused = NEVER, False

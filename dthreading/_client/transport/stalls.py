# SPDX-License-Identifier: Apache-2.0
"""Detects that the service thread is starved, so that its own delays are not blamed on the group.

The thread releases the GIL in each system call. While another thread runs C calls that keep the GIL, every step of a
handshake or a renewal therefore takes as long as one of those calls. Such a delay is a *stall*. The thread counts as
*starved* from a stall until it has *listened*, that is, polled the connection for a while without a stall, and has
received nothing. Only then is the silence the group's fault.
"""

from typing import Final

from dthreading._system.os_calls import NEVER

STALL_S: Final = 0.1
"""The shortest delay that counts. Shorter ones fit into all timeouts, even if every step has one."""

IO_STALLS_MAX: Final = 4
"""How many stalls a thread may have within one read or write."""

CONNECT_STALLS_MAX: Final = 60
"""How many stalls it may take to start the thread, connect, open a session and get one answer."""

LISTEN_EXTENSIONS_MAX: Final = 2
"""By how many periods the listening after a stall can be extended. Without a limit, a replica that completes handshakes
but cannot serve would extend it for ever.
"""


class Stalls:
    """The recent stalls of one service thread.

    Any thread may read the attributes.

    `Service` sets `expected_at` and `is_excused` directly, since it updates them in its polling loop.

    Args:
        listen_s: how long the thread has to listen without a stall before silence is the group's fault.

    """

    def __init__(self, listen_s: float) -> None:
        self.longest_s = 0.0
        """The longest stall since the thread became starved; 0 if it is not starved."""
        self.connect_s = 0.0
        """How much longer than usual a first call may take. It is stored, since every call with a deadline reads it."""
        self.expected_at = NEVER
        """When the thread should next run. A reading of the clock that is `STALL_S` later shows a stall."""
        self.listen_until = NEVER
        """When the starvation ends, if the group stays silent until then."""
        self.is_excused = False
        """Whether the thread is starved, and at its last poll the group had answered or owed no answer."""
        self._listen_s = listen_s
        self._stalled_at = 0.0

    @property
    def io_s(self) -> float:
        """How much longer than usual a read or write may take."""
        return IO_STALLS_MAX * self.longest_s

    def is_overdue(self, now: float) -> bool:
        """Returns whether the thread is in a stall right now."""
        return now - self.expected_at >= STALL_S

    def record_stall(self, now: float) -> float:
        """Notes that the thread runs only now, later than expected. Returns the delay."""
        delay = now - self.expected_at
        self.longest_s = max(self.longest_s, delay)
        self.connect_s = CONNECT_STALLS_MAX * self.longest_s
        self._stalled_at = now
        self.restart_listening(now)
        return delay

    def restart_listening(self, now: float) -> None:
        """Restarts the period of listening, within the limit of `LISTEN_EXTENSIONS_MAX`."""
        latest_start = self._stalled_at + LISTEN_EXTENSIONS_MAX * self._listen_s
        self.listen_until = min(now, latest_start) + self._listen_s

    def record_silence(self, now: float) -> None:
        """Notes a poll without input from the group. After the period of listening, this ends the starvation."""
        if now >= self.listen_until:
            self.longest_s = 0.0
            self.connect_s = 0.0
            self.listen_until = NEVER
            self.is_excused = False

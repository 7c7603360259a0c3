# SPDX-License-Identifier: Apache-2.0
"""Measures for how long no byte has moved on a socket, which tells a slow link from a dead one."""

from __future__ import annotations

import fcntl
import sys
import termios

__all__ = ["Silence"]


class Silence:
    """The silence of one request.

    Args:
        descriptor: the socket.
        now_s: when the request begins.

    """

    def __init__(self, descriptor: int, now_s: float) -> None:
        self._descriptor = descriptor
        self._queued = 0, 0
        self.since_s = now_s
        """When a byte last moved. The owner sets it whenever it reads or writes."""

    def seconds(self, now_s: float) -> float:
        """How long it has lasted. Call it periodically: the kernel goes on sending for seconds after the last write."""
        queued = self._queue_bytes(termios.TIOCOUTQ), self._queue_bytes(termios.FIONREAD)
        if queued != self._queued:
            self._queued, self.since_s = queued, now_s
        return now_s - self.since_s

    def _queue_bytes(self, request: int) -> int:
        try:
            return int.from_bytes(fcntl.ioctl(self._descriptor, request, bytes(4)), sys.byteorder)
        except OSError:  # not on all systems
            return 0

# SPDX-License-Identifier: Apache-2.0
"""Measures for how long no byte has moved on a socket, which tells a slow link from a dead one."""

import fcntl
import sys
import termios

__all__ = ["Silence"]


class Silence:
    """Times the inactivity of a socket during one request."""

    def __init__(self, descriptor: int, now_s: float) -> None:
        self._descriptor = descriptor
        self._queued = 0, 0
        """The bytes in the kernel's send and receive queues at the last check."""
        self.since_s = now_s
        """When a byte last moved. The owner sets it whenever it reads or writes."""

    def seconds(self, now_s: float) -> float:
        """Returns the time since a byte last moved, after resetting `since_s` if the kernel's queues have changed.

        Call it periodically. The kernel goes on sending for seconds after the last write, which shows only as a change
        in the sizes of its queues.
        """
        queued = self._queue_bytes(termios.TIOCOUTQ), self._queue_bytes(termios.FIONREAD)
        if queued != self._queued:
            self._queued = queued
            self.since_s = now_s
        return now_s - self.since_s

    def _queue_bytes(self, request: int) -> int:
        """Returns the queue size that this ioctl reports as a C int, or 0 on a system that lacks the ioctl."""
        try:
            return int.from_bytes(fcntl.ioctl(self._descriptor, request, bytes(4)), sys.byteorder)
        except OSError:
            return 0

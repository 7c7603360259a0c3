# SPDX-License-Identifier: Apache-2.0
"""When a connection to another machine is dead though nobody has said so: a cable, a host, a firewall's memory is gone.

The kernel knows how often it has said something again, or asked for a sign of life, and when it had the last one. So a
process that is busy, or stopped, is not taken for a machine that is gone: its kernel answers. (TCP_USER_TIMEOUT would
end a connection to it, too, once it has not read for that long.) How long is too long follows the distance.
"""

from __future__ import annotations

import socket
import struct
from typing import Final

from dthreading.wire.auth import is_loopback
from dthreading.wire.platforms import IS_LINUX

__all__ = ["LOOK_S", "PROBE_S", "is_silent", "quiet_ms", "watch"]

PROBE_S: Final = 1.0
"""From one probe of a connection on which nothing is said to the next. Replicas that follow say nothing to each other
until they need a leader, and who waits for a lock says nothing until it has it."""

PROBES_MAX: Final = 5
"""So many probes without an answer end a connection where nobody looks, or can."""

LOOK_S: Final = 0.25
"""How often to look at a connection on which an answer is awaited."""

TRIES: Final = 2
"""So many without an answer, after the first: on a bad way two in a row are lost every other hour."""

SILENT_MS: Final = 1000
"""Without any sign of life a connection is dead after this. A new one is there sooner than the next try on the old one,
and nothing is lost by it."""

TRIPS: Final = 8
"""The same in round trips, where the distance is larger."""

_INFO: Final = struct.Struct("=2xBB48xII8xI")
"""Of `struct tcp_info` of Linux: retransmits, probes, the last data and the last acknowledgement (both ms ago), the
round trip (us)."""


def watch(connected: socket.socket, probe_s: float = PROBE_S) -> bool:
    """Have the kernel ask for signs of life. False: the other end is on this machine, where nothing falls silent."""
    if connected.family not in {socket.AF_INET, socket.AF_INET6} or is_loopback(connected.getpeername()[0]):
        return False
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    pace = max(1, round(probe_s))
    idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # as macOS calls it
    for name, value in ((idle, pace), ("TCP_KEEPINTVL", pace), ("TCP_KEEPCNT", PROBES_MAX)):
        if hasattr(socket, name):  # else the system's own pace has to do
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return True


def is_silent(connected: socket.socket) -> bool:
    """Whether the other machine has given no sign of life for too long, though it was asked for one."""
    if not IS_LINUX:
        return False
    retransmits, probes, _, acknowledged_ms, round_trip_us = _known(connected)
    return bool(retransmits + probes >= TRIES and acknowledged_ms >= max(SILENT_MS, TRIPS * round_trip_us // 1000))


def quiet_ms(connected: socket.socket) -> int:
    """For how long the process at the other end of a TCP connection has said nothing; 0 where nobody can tell."""
    return _known(connected)[2] if IS_LINUX else 0


def _known(connected: socket.socket) -> tuple[int, ...]:
    return _INFO.unpack(connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size))

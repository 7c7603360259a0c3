# SPDX-License-Identifier: Apache-2.0
"""Detects a connection to another machine that has died silently: a cable, a host or a firewall's state is gone.

The kernel counts retransmissions and keepalive probes, and knows when the last acknowledgement came. So a busy or
stopped process is not mistaken for a dead machine, since its kernel still answers. (TCP_USER_TIMEOUT would also end the
connection to a process that has stopped reading.) The time limit grows with the round trip.
"""

from __future__ import annotations

import socket
import struct
from typing import Final

from dthreading._system.platforms import IS_LINUX
from dthreading.wire.auth.handshake import is_loopback

__all__ = ["LOOK_S", "PROBE_S", "is_silent", "quiet_ms", "watch"]

PROBE_S: Final = 1.0
"""The interval of keepalive probes on an idle connection. Followers send each other nothing until they need a leader,
and a client that waits for a lock may be silent too.
"""

PROBES_MAX: Final = 5
"""After this many unanswered probes the kernel ends the connection, even if `is_silent` is not used."""

LOOK_S: Final = 0.25
"""How often to check a connection on which an answer is awaited."""

TRIES: Final = 2
"""Unanswered retries that count as silence. One is too few: a bad path loses two packets in a row every other hour."""

SILENT_MS: Final = 1000
"""A connection is dead after this much silence. Reconnecting is faster than the next retransmission, and
loses nothing.
"""

ROUND_TRIPS: Final = 8
"""The same limit in round trips, for distant peers."""

_INFO: Final = struct.Struct("=2xBB48xII8xI")
"""Of `struct tcp_info` of Linux: retransmits, probes, the last data and the last acknowledgement (both ms ago), the
round trip (us)."""


def watch(connected: socket.socket, probe_s: float = PROBE_S) -> bool:
    """Turns on TCP keepalive. Returns False, and does nothing, if the other end is on this machine."""
    if connected.family not in {socket.AF_INET, socket.AF_INET6} or is_loopback(connected.getpeername()[0]):
        return False
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    interval_s = max(1, round(probe_s))
    idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # as macOS calls it
    for name, value in ((idle, interval_s), ("TCP_KEEPINTVL", interval_s), ("TCP_KEEPCNT", PROBES_MAX)):
        if hasattr(socket, name):  # else the system's default applies
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return True


def is_silent(connected: socket.socket) -> bool:
    """Whether the other machine has left retransmissions or probes unanswered for too long."""
    if not IS_LINUX:
        return False
    retransmits, probes, _, acknowledged_ms, round_trip_us = _tcp_info(connected)
    return bool(
        retransmits + probes >= TRIES and acknowledged_ms >= max(SILENT_MS, ROUND_TRIPS * round_trip_us // 1000)
    )


def quiet_ms(connected: socket.socket) -> int:
    """How long ago the other end of a TCP connection last sent data; 0 where the system does not tell."""
    if not IS_LINUX:
        return 0
    _, _, received_ms, _, _ = _tcp_info(connected)
    return received_ms


def _tcp_info(connected: socket.socket) -> tuple[int, ...]:
    return _INFO.unpack(connected.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size))

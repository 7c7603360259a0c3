# SPDX-License-Identifier: Apache-2.0
"""Limits the unsent bytes in a socket. The kernel would buffer megabytes, which no renewal of a lease can overtake."""

import contextlib
import socket
from typing import Final

from dthreading._system.platforms import IS_LINUX

__all__ = ["UNSENT_BYTES_MAX", "limit_unsent"]

UNSENT_BYTES_MAX: Final = 128 * 1024
"""What the kernel buffers besides the bytes in flight: a second's worth at 1 Mbit/s. A replica buffers as much again,
and then calls the connection *full*, and holds further messages.
"""

_TCP_NOTSENT_LOWAT: Final = 25 if IS_LINUX else getattr(socket, "TCP_NOTSENT_LOWAT", None)
"""A Python that was built with old headers lacks the name."""


def limit_unsent(stream: socket.socket) -> None:
    """Sets the limit, where the system has one."""
    if _TCP_NOTSENT_LOWAT is not None:
        with contextlib.suppress(OSError):  # a Unix socket, whose buffer is small anyway
            stream.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)

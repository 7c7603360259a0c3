# SPDX-License-Identifier: Apache-2.0
"""What is special about Unix sockets: who is at the other end, and how long their paths may be.

The system takes 108 bytes (104 on macOS), with the final zero. Linux has a short name for any folder that a process has
open. So a socket lies where it would lie anyway, and all who can enter its folder find it: a place elsewhere, as below
/tmp, may be another one for a service (`PrivateTmp=`).
"""

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from dthreading.wire.auth import ANOTHERS, UNIX, Binding
from dthreading.wire.platforms import SO_NOSIGPIPE

__all__ = ["AF_UNIX", "PATH_BYTES_MAX", "Peer", "connect", "nameable", "peer_of", "to_unix"]

AF_UNIX: Final[int] = getattr(socket, "AF_UNIX", -1)
"""On Windows no socket has it."""

PATH_BYTES_MAX: Final = 103
"""What every system takes."""


@contextlib.contextmanager
def nameable(path: str) -> Iterator[str]:
    """A name for that path which `bind` and `connect` take, as long as the `with` lasts.

    Raises:
        OSError: its folder cannot be opened.

    """
    if len(os.fsencode(path)) <= PATH_BYTES_MAX or not os.path.isdir("/proc/self/fd"):  # noqa: PTH112
        yield path
        return
    above, name = os.path.split(path)
    folder = os.open(above, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{folder}/{name}"
    finally:
        os.close(folder)


def connect(connection: socket.socket, address: tuple[str | int, ...] | str) -> None:
    """`connection.connect`, to a path of any length where the system allows."""
    if SO_NOSIGPIPE:
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, SO_NOSIGPIPE, 1)
    if not isinstance(address, str):
        connection.connect(address)
        return
    with nameable(address) as name:
        connection.connect(name)


class Peer(NamedTuple):
    """The process at the other end: the one that connected, or that listens."""

    process: int
    user: int


def peer_of(connection: socket.socket) -> Peer | None:
    """Who that is. None: it is no Unix socket, or the system cannot say."""
    if connection.family != AF_UNIX or not hasattr(socket, "SO_PEERCRED"):
        return None
    process, user, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return Peer(process, user)


def to_unix(connection: socket.socket) -> Binding:
    """The binding of a Unix socket that we have dialed. Root is trusted: it listens for a service that is not started
    yet.
    """
    peer, user = peer_of(connection), os.geteuid()
    return UNIX if peer is None or user == 0 or peer.user in {0, user} else ANOTHERS

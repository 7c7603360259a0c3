# SPDX-License-Identifier: Apache-2.0
"""Unix sockets: the credentials of the other end, and paths that are too long for `bind` and `connect`.

A path may have 108 bytes (104 on macOS), with the final zero. A longer one is reached through /proc/self/fd, not moved
elsewhere: a service with `PrivateTmp=` would not find a socket below /tmp.
"""

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from dthreading._system.platforms import SO_NOSIGPIPE
from dthreading.wire.auth.handshake import UNIX, UNIX_OF_OTHER_USER, Binding

__all__ = ["AF_UNIX", "PATH_BYTES_MAX", "Peer", "bindable_path", "connect", "peer_of", "to_unix"]

AF_UNIX: Final[int] = getattr(socket, "AF_UNIX", -1)
"""On Windows no socket has it."""

PATH_BYTES_MAX: Final = 103
"""The longest path that every system takes."""


@contextlib.contextmanager
def bindable_path(path: str) -> Iterator[str]:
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
    with bindable_path(address) as name:
        connection.connect(name)


class Peer(NamedTuple):
    """The process at the other end: the one that connected, or that listens."""

    process: int
    user: int


def peer_of(connection: socket.socket) -> Peer | None:
    """The process at the other end; None if it is no Unix socket, or the system cannot tell."""
    if connection.family != AF_UNIX or not hasattr(socket, "SO_PEERCRED"):
        return None
    process, user, _ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return Peer(process, user)


def to_unix(connection: socket.socket) -> Binding:
    """The binding of a Unix socket that we have dialed. Root is trusted: it listens for a service that is not started
    yet.
    """
    peer, user = peer_of(connection), os.geteuid()
    return UNIX if peer is None or user == 0 or peer.user in {0, user} else UNIX_OF_OTHER_USER

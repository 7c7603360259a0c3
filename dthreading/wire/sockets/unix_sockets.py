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

from dthreading._system.platforms import IS_LINUX, IS_POSIX, SO_NOSIGPIPE
from dthreading.wire.auth.handshake import UNIX, UNIX_OF_OTHER_USER, Binding

__all__ = ["AF_UNIX", "PATH_BYTES_MAX", "Peer", "bindable_path", "connect", "peer_of", "to_unix"]

AF_UNIX: Final[int] = getattr(socket, "AF_UNIX", -1)
"""`socket.AF_UNIX`; on Windows, which lacks it, a value that equals no socket's family."""

PATH_BYTES_MAX: Final = 103
"""The longest path that every system takes."""

_ROOT_UID: Final = 0

_CREDENTIALS: Final = struct.Struct("3i")
"""`struct ucred`: the ids of a process, its user and its group."""


@contextlib.contextmanager
def bindable_path(path: str) -> Iterator[str]:
    """Yields a name for `path` that is short enough for `bind` and `connect`. It is valid inside the `with` block.

    Raises:
        OSError: its folder cannot be opened.

    """
    if not IS_LINUX or len(os.fsencode(path)) <= PATH_BYTES_MAX or not os.path.isdir("/proc/self/fd"):  # noqa: PTH112
        yield path  # it is short enough, or this system has no shorter name for it
        return
    parent, name = os.path.split(path)
    folder = os.open(parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{folder}/{name}"
    finally:
        os.close(folder)


def connect(connection: socket.socket, address: tuple[str | int, ...] | str) -> None:
    """`connection.connect`, to a path of any length where the system allows."""
    if SO_NOSIGPIPE:  # on macOS: writing to a closed connection must raise, not send a signal
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, SO_NOSIGPIPE, 1)
    if not isinstance(address, str):
        connection.connect(address)
        return
    with bindable_path(address) as name:
        connection.connect(name)


class Peer(NamedTuple):
    """The pid and uid of the process at the other end of a Unix socket."""

    process: int
    user: int


def peer_of(connection: socket.socket) -> Peer | None:
    """The process at the other end; None if it is no Unix socket, or the system cannot tell."""
    if connection.family != AF_UNIX or not hasattr(socket, "SO_PEERCRED"):
        return None
    credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    process, user, _ = _CREDENTIALS.unpack(credentials)
    return Peer(process, user)


def to_unix(connection: socket.socket) -> Binding:
    """Describes a Unix socket that we have dialed, so that the handshake knows whether to trust the listener.

    Another user's listener has to prove itself. Root does not, since it listens for a service that has not started
    yet. Nothing is required either if we are root, or if the system does not name the listener.
    """
    assert IS_POSIX  # Windows has neither `AF_UNIX` nor `geteuid`
    peer = peer_of(connection)
    user = os.geteuid()
    if peer is None or user == _ROOT_UID or peer.user in {_ROOT_UID, user}:
        return UNIX
    return UNIX_OF_OTHER_USER

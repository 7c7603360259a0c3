# SPDX-License-Identifier: Apache-2.0
"""Opens the socket of a `Link` and interprets its errors, on each platform.

A program may close our descriptor, as a daemonizing one does, and its number may be reused. So each socket comes with
an object that tells whether the descriptor is still ours, and closes it only then.
"""

import os
import socket
from errno import errorcode

from dthreading._system.descriptors import Descriptor, move_to_high_number
from dthreading._system.platforms import IS_LINUX, IS_POSIX
from dthreading.wire.sockets.unix_sockets import AF_UNIX

__all__ = ["describe_error", "open_socket", "pass_on_interrupt"]


class _Handle:
    """Replaces `Descriptor` on Windows, where a program that closes all its descriptors leaves sockets open."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def close(self) -> None:
        self._socket.close()

    def is_ours(self) -> bool:
        """Always true: a Windows socket is not a file descriptor, so `os.close` cannot take it away."""
        return True


class _TcpDescriptor(Descriptor):
    """Also compares the socket's own address, since on macOS all TCP sockets have the same inode number."""

    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock.fileno())
        self._socket = sock
        self._address: object = None
        """The local address, which `connect` assigns. The first call of `is_ours` comes after that, and records it."""

    def is_ours(self) -> bool:
        if not super().is_ours():
            return False
        try:
            address = self._socket.getsockname()
        except OSError as error:  # a socket that was reset may have none
            pass_on_interrupt(error)
            return True
        if self._address is None:
            self._address = address
        return bool(address == self._address)


def describe_error(code: int) -> str:
    """The text for a socket's error number."""
    if IS_POSIX:
        return os.strerror(code)
    return errorcode.get(code, str(code))  # strerror lacks Winsock's codes


def pass_on_interrupt(error: OSError) -> None:
    """Raises `error` again if it is a TimeoutError from a signal handler, which must reach the program.

    TimeoutError is an OSError, so it is caught along with the socket's errors. Only the socket's have an `errno`.
    """
    if isinstance(error, TimeoutError) and error.errno is None:
        raise error


def open_socket(family: int) -> tuple[socket.socket, Descriptor | _Handle]:
    """Creates a socket with a high descriptor (see `move_to_high_number`), and the object that closes it."""
    sock = socket.socket(family, socket.SOCK_STREAM)
    if not IS_POSIX:
        return sock, _Handle(sock)
    sock = socket.socket(family, socket.SOCK_STREAM, fileno=move_to_high_number(sock.detach()))
    if not IS_LINUX and family != AF_UNIX:
        return sock, _TcpDescriptor(sock)
    return sock, Descriptor(sock.fileno())

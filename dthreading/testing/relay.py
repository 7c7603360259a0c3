# SPDX-License-Identifier: Apache-2.0
"""Passes connections on, byte for byte, from a socket that listens in one network to a server in another."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable

__all__ = ["Relay", "carry"]


class Relay:
    """Whoever connects to `listener` speaks with what `connect` gives. Threads of this process carry the bytes."""

    def __init__(self, listener: socket.socket, connect: Callable[[], socket.socket]) -> None:
        self.port: int = listener.getsockname()[1]
        self._listener = listener
        self._connect = connect
        self._open: set[socket.socket] = set()
        threading.Thread(target=self._accept, name="dthreading-relay", daemon=True).start()

    def close(self) -> None:
        """Nobody comes in any more, and the connections end."""
        for one in (self._listener, *self._open):
            _shut(one, socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # it was closed
            while True:
                came, _ = self._listener.accept()
                self._open.add(came)
                threading.Thread(target=self._serve, args=(came,), name="dthreading-relay", daemon=True).start()

    def _serve(self, came: socket.socket) -> None:
        with came, contextlib.suppress(OSError), self._connect() as goes:
            carry(came, goes)
        self._open.discard(came)


def carry(one: socket.socket, other: socket.socket) -> None:
    """Both ways, until both have ended."""
    back = threading.Thread(target=_pour, args=(other, one), name="dthreading-relay", daemon=True)
    back.start()
    _pour(one, other)
    back.join()


def _pour(source: socket.socket, target: socket.socket) -> None:
    try:
        if target.family != socket.AF_UNIX:
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(65536):
            target.sendall(data)
        _shut(target, socket.SHUT_WR)
    except OSError:
        _shut(target, socket.SHUT_RDWR)


def _shut(one: socket.socket, how: int) -> None:
    with contextlib.suppress(OSError):  # the other end was faster
        one.shutdown(how)

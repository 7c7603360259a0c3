# SPDX-License-Identifier: Apache-2.0
"""Defines a TCP proxy, which forwards connections from a socket in one network to a server in another."""

import contextlib
import socket
import threading
from collections.abc import Callable
from typing import Final

from dthreading.wire.sockets import AF_UNIX

READ_BYTES: Final = 65536


class Relay:
    """Forwards each connection to `listener` to a socket that `connect` returns, using threads of this process."""

    def __init__(self, listener: socket.socket, connect: Callable[[], socket.socket]) -> None:
        _, port, *_ = listener.getsockname()
        self.port: int = port
        listener.settimeout(None)  # overrides `socket.setdefaulttimeout`
        self._listener = listener
        self._connect = connect
        self._clients: set[socket.socket] = set()
        threading.Thread(target=self._accept, name="dthreading-relay", daemon=True).start()

    def close(self) -> None:
        """Stops listening, and shuts down all connections."""
        for sock in (self._listener, *self._clients):
            _shut_down(sock, socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener was closed
            while True:
                client, _ = self._listener.accept()
                self._clients.add(client)
                threading.Thread(target=self._serve, args=(client,), name="dthreading-relay", daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), self._connect() as server:
            copy_both_ways(client, server)
        self._clients.discard(client)


def copy_both_ways(one: socket.socket, other: socket.socket) -> None:
    """Copies bytes in both directions, until both have ended, however long they are idle."""
    one.settimeout(None)
    other.settimeout(None)
    back = threading.Thread(target=_copy, args=(other, one), name="dthreading-relay", daemon=True)
    back.start()
    _copy(one, other)
    back.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    """Copies one direction. The end of the data is passed on as a half-close, and an error ends both directions."""
    try:
        if target.family != AF_UNIX:
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while data := source.recv(READ_BYTES):
            target.sendall(data)
        _shut_down(target, socket.SHUT_WR)
    except OSError:
        _shut_down(target, socket.SHUT_RDWR)


def _shut_down(sock: socket.socket, how: int) -> None:
    with contextlib.suppress(OSError):  # the connection has ended already
        sock.shutdown(how)

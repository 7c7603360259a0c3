# SPDX-License-Identifier: Apache-2.0
"""The Unix socket on which a process answers its forked descendants.

A descendant sends the key of a private queue, and the parent answers with the queue's name (see `lending`).

The socket needs an address, since a daemon closes inherited descriptors. On Linux the address is abstract: every user
of the host can see it, connect to it, and bind it once the parent has ended. So both ends check the other's user, a
request is a secret key, and the parent never waits for a connection. Elsewhere the address is a path in a folder that
no other user can enter (see `socket_folder`).
"""

import contextlib
import os
import select
import socket
from collections.abc import Callable
from typing import Final, NamedTuple

from dthreading._client.connection.link import NO_SIGNAL
from dthreading._client.local import socket_folder
from dthreading._client.local.countdown import POLL_S, Countdown
from dthreading._client.local.descendant_mutex import DescendantMutex
from dthreading._client.local.portable_epoll import PortableEpoll
from dthreading._system.os_calls import sleep, urandom
from dthreading._system.platforms import IS_LINUX, IS_POSIX, POLLIN, SO_NOSIGPIPE
from dthreading.errors import GroupUnreachable
from dthreading.wire.sockets.unix_sockets import AF_UNIX, peer_of

__all__ = ["KEY_BYTES", "Parent", "ParentSocket"]

KEY_BYTES: Final = 16
"""The length of a request, which is a random key that only descendants know."""

IDLE_MAX: Final = 64
"""The most connections that have not sent a key. Beyond that the oldest is closed, and a descendant connects again."""

REQUEST_S: Final = 5.0
"""Connections without a key are closed when nothing has happened for this long."""

_READ_BYTES: Final = 65536
_ROOT: Final = 0
_TRY_AGAIN: Final = (ConnectionResetError, BrokenPipeError, BlockingIOError, ConnectionRefusedError)
"""What a descendant gets if the parent's backlog is full, or the parent has closed the connection as idle."""


class Parent(NamedTuple):
    """What a descendant knows of its parent."""

    address: bytes
    user: int
    mutex: DescendantMutex

    def ask(self, key: bytes) -> bytes | None:
        """The parent's answer; None if it has ended.

        Raises:
            GroupUnreachable: it does not answer, or this process may not connect.

        """
        countdown = Countdown("the process that forked this one has not handed over its private queue")
        while True:
            with contextlib.suppress(*_TRY_AGAIN), socket.socket(AF_UNIX) as connection:
                _suppress_sigpipe(connection)
                connection.settimeout(POLL_S)
                if not self._connect(connection):
                    return None
                connection.sendall(key, NO_SIGNAL)
                if answer := _read_all(connection, countdown):
                    return answer
            countdown.count_step()
            sleep(POLL_S)

    def _connect(self, connection: socket.socket) -> bool:
        """Connects to the parent. Returns False if it has ended: a new owner of its address must not get a key."""
        if not IS_LINUX:
            return self._connect_to_path(connection)
        try:
            connection.connect(self.address)
        except ConnectionRefusedError:
            return False
        peer = peer_of(connection)
        return peer is not None and peer.user == self.user

    def _connect_to_path(self, connection: socket.socket) -> bool:
        """As `_connect`, outside Linux. Raises ConnectionRefusedError if the caller should try again."""
        error_number = connection.connect_ex(self.address)
        try:
            # Checked afterwards: if the folder is still the parent's, it was so when the connection was made.
            if not socket_folder.is_listening(self.address, self.user):
                return False
        except PermissionError:
            raise GroupUnreachable("a child that has become another user cannot use its parent's queue") from None
        if error_number:  # the parent's backlog is full, or it is exiting
            raise ConnectionRefusedError(error_number, os.strerror(error_number))
        return True


def _suppress_sigpipe(connection: socket.socket) -> None:
    """Does on macOS what NO_SIGNAL does on Linux. Accepted connections inherit it from their listener."""
    if SO_NOSIGPIPE:
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, SO_NOSIGPIPE, 1)


def _effective_user() -> int:
    assert IS_POSIX
    return os.geteuid()


def _read_all(connection: socket.socket, countdown: Countdown) -> bytes:
    """Reads until the other end closes. Each timeout of the socket counts as one step."""
    data = b""
    while True:
        try:
            part = connection.recv(_READ_BYTES)
        except TimeoutError:
            countdown.count_step()
            continue
        if not part:
            return data
        data += part


class _Socket(socket.socket):
    """A socket that may stay open until the process ends: children may ask while an exit handler waits for them."""

    def __del__(self) -> None:
        """Omits the ResourceWarning."""


class ParentSocket:
    """The parent's end, which replies to each key with `answer(key)`.

    Descendants connect through their inherited copy of `parent`. The caller may register descriptors of its own with
    `poller`, so that one thread can wait for those too.
    """

    def __init__(self, answer: Callable[[bytes], bytes]) -> None:
        self._answer = answer
        self._idle: dict[int, socket.socket] = {}
        """The connections that have not sent a key, by descriptor, oldest first."""
        self._users: tuple[int, ...] = ()
        """On Linux, the real, effective and saved user ids, any of which a child may adopt."""
        with contextlib.ExitStack() as stack:  # closes what was opened if a later step fails
            self.poller = getattr(select, "epoll", PortableEpoll)()
            stack.callback(self.poller.close)
            if IS_LINUX:
                address = f"\0dthreading-{urandom(KEY_BYTES).hex()}".encode()
                self._users = os.getresuid()
            else:
                address = stack.enter_context(socket_folder.reserve_address())
            self._listener = stack.enter_context(_Socket(AF_UNIX))
            _suppress_sigpipe(self._listener)
            self._listener.setblocking(False)
            self._listener.bind(address)
            self._listener.listen(socket.SOMAXCONN)
            self.poller.register(self._listener.fileno(), POLLIN)
            self.parent = Parent(address, _effective_user(), DescendantMutex())
            self._opened = stack.pop_all()

    def serve(self) -> list[int]:
        """Waits for events and handles them. Returns the ready descriptors that the caller has added to `poller`."""
        timeout_s = REQUEST_S if self._idle else None
        ready = {descriptor for descriptor, _ in self.poller.poll(timeout_s)}
        if not ready:  # REQUEST_S has passed
            for descriptor in list(self._idle):
                self._answer_and_close(descriptor)
            return []
        callers_descriptors = list(ready - {self._listener.fileno(), *self._idle})
        for descriptor in ready & self._idle.keys():
            self._answer_and_close(descriptor)
        if self._listener.fileno() in ready:
            try:
                self._accept()
            except OSError:  # no descriptor is left
                sleep(POLL_S)
        return callers_descriptors

    def close(self) -> None:
        """Closes this process's descriptors."""
        self._opened.close()
        while self._idle:
            _, connection = self._idle.popitem()
            connection.close()

    def _accept(self) -> None:
        accepted, _ = self._listener.accept()
        connection = _Socket(fileno=accepted.detach())  # `accept` returns a plain socket, even for a subclass
        if not self._admits(connection):
            connection.close()
            return
        connection.setblocking(False)
        self.poller.register(connection.fileno(), POLLIN)
        self._idle[connection.fileno()] = connection
        if len(self._idle) > IDLE_MAX:
            oldest = next(iter(self._idle))
            self._answer_and_close(oldest)

    def _admits(self, connection: socket.socket) -> bool:
        """Whether the other end runs as a user that a descendant can be."""
        if not IS_LINUX:
            return True  # no other user can enter the folder
        peer = peer_of(connection)
        if peer is None:
            return False
        if _ROOT in self._users:
            return True  # root's children may become anybody
        return peer.user in {_ROOT, *self._users}

    def _answer_and_close(self, descriptor: int) -> None:
        """Answers the connection if its key has come, and closes it."""
        self.poller.unregister(descriptor)
        with contextlib.suppress(OSError), self._idle.pop(descriptor) as connection:
            try:
                key = connection.recv(KEY_BYTES)
                connection.sendall(self._answer(key), NO_SIGNAL)
            finally:
                connection.shutdown(socket.SHUT_RDWR)  # a process that was forked meanwhile has a copy of it

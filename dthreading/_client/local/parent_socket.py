# SPDX-License-Identifier: Apache-2.0
"""The abstract Unix socket on which a process answers its forked descendants, and their turns among themselves.

It has an address, since a daemon closes the descriptors that it inherits. Every user of the host can see that address,
connect to it, and bind it once the parent has ended. So both ends check the other's user, a request is a secret key,
and the parent never waits for a connection.
"""

import contextlib
import errno
import mmap
import os
import select
import socket
import time
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from dthreading.errors import GroupUnreachable
from dthreading.wire.sockets.unix_sockets import peer_of

__all__ = ["KEY_BYTES", "Parent", "ParentSocket"]

KEY_BYTES: Final = 16

IDLE_MAX: Final = 64
"""The most connections that have not sent a key. Beyond that the oldest is closed, and a descendant connects again."""

REQUEST_S: Final = 5.0
"""They are all closed when nothing has happened for this long."""

WAIT_S: Final = 60.0
"""How long a descendant waits for its answer or its turn: enough to move a queue of millions of items."""

POLL_S: Final = 0.01
"""Waits are counted in steps of this length, so that a pause of the whole program does not use them up."""

_TURN_BYTES: Final = 8
_TRY_AGAIN: Final = (ConnectionResetError, BrokenPipeError, BlockingIOError)

_turns: Final[set[bytes]] = set()
"""The addresses of the parents among whose descendants this process has the turn."""


class Parent(NamedTuple):
    """What a descendant knows of the socket."""

    address: bytes
    user: int
    next_turn: mmap.mmap
    """Shared memory with the random address of the next turn. Others learn it only once that turn has begun."""

    def ask(self, key: bytes) -> bytes | None:
        """The parent's answer; None if it has ended.

        Raises:
            GroupUnreachable: it does not answer.

        """
        steps = _steps("the process that forked this one has not handed over its private queue")
        while True:
            with contextlib.suppress(*_TRY_AGAIN), socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(POLL_S)
                try:
                    connection.connect(self.address)
                except ConnectionRefusedError:
                    return None
                if (peer := peer_of(connection)) is None or peer.user != self.user:
                    return None
                connection.sendall(key, socket.MSG_NOSIGNAL)
                if answer := _read_all(connection, steps):
                    return answer
            next(steps)
            time.sleep(POLL_S)

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Excludes the parent's other descendants, by binding an address. Reentrant, and for one thread at a time."""
        if self.address in _turns:
            yield
            return
        for _ in _steps("another child of the same parent has not finished its first use of a private queue"):
            with socket.socket(socket.AF_UNIX) as holder:
                turn = self.next_turn[:]
                if _bind(holder, b"\0dthreading-turn-" + turn.hex().encode()) and turn == self.next_turn[:]:
                    try:
                        _turns.add(self.address)
                        yield
                    finally:
                        _turns.discard(self.address)
                        self.next_turn[:] = os.urandom(_TURN_BYTES)
                    return
            time.sleep(POLL_S)


def _steps(failure: str) -> Iterator[int]:
    yield from range(round(WAIT_S / POLL_S))
    raise GroupUnreachable(f"{failure} within {WAIT_S:g} s (WAIT_S): is it stopped?")


def _read_all(connection: socket.socket, steps: Iterator[int]) -> bytes:
    data = b""
    while True:
        try:
            if not (part := connection.recv(65536)):
                return data
            data += part
        except TimeoutError:
            next(steps)


def _bind(holder: socket.socket, address: bytes) -> bool:
    try:
        holder.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True


class _Socket(socket.socket):
    """Stays open until the process ends: children may ask while an exit handler waits for them."""

    def __del__(self) -> None:
        """Omits the ResourceWarning."""


class ParentSocket:
    """The parent's end. `answer` gives the bytes that answer a key."""

    def __init__(self, answer: Callable[[bytes], bytes]) -> None:
        address = f"\0dthreading-{os.urandom(KEY_BYTES).hex()}".encode()
        self.parent = Parent(address, os.geteuid(), mmap.mmap(-1, _TURN_BYTES))
        self.parent.next_turn[:] = os.urandom(_TURN_BYTES)
        self._answer = answer
        self._users = os.getresuid()
        self._idle: dict[int, socket.socket] = {}
        with contextlib.ExitStack() as stack:
            self._listener = stack.enter_context(_Socket(socket.AF_UNIX))
            self._listener.setblocking(False)
            self._listener.bind(address)
            self._listener.listen(socket.SOMAXCONN)
            self.poller = stack.enter_context(select.epoll())
            self.poller.register(self._listener, select.EPOLLIN)
            self._opened = stack.pop_all()

    def serve(self) -> list[int]:
        """Waits for events and handles them. Returns the ready descriptors that the caller has added to `poller`."""
        ready = {descriptor for descriptor, _ in self.poller.poll(REQUEST_S if self._idle else -1)}
        others = list(ready - {self._listener.fileno(), *self._idle})
        for descriptor in ready & self._idle.keys() if ready else list(self._idle):
            self._finish(descriptor)
        if self._listener.fileno() in ready:
            try:
                self._accept()
            except OSError:  # no descriptor is left
                time.sleep(POLL_S)
        return others

    def close(self) -> None:
        """Closes this process's descriptors."""
        self._opened.close()
        while self._idle:
            self._idle.popitem()[1].close()

    def _accept(self) -> None:
        connection = _Socket(fileno=self._listener.accept()[0].detach())
        peer = peer_of(connection)
        if peer is None or not (
            peer.user in {0, *self._users} or 0 in self._users
        ):  # root's children may become anybody
            connection.close()
            return
        connection.setblocking(False)
        self.poller.register(connection, select.EPOLLIN)
        self._idle[connection.fileno()] = connection
        if len(self._idle) > IDLE_MAX:
            self._finish(next(iter(self._idle)))

    def _finish(self, descriptor: int) -> None:
        """Answers the connection if its key has come, and closes it."""
        self.poller.unregister(descriptor)
        with contextlib.suppress(OSError), self._idle.pop(descriptor) as connection:
            try:
                connection.sendall(self._answer(connection.recv(KEY_BYTES)), socket.MSG_NOSIGNAL)
            finally:
                connection.shutdown(socket.SHUT_RDWR)  # a process that was forked meanwhile has a copy of it

# SPDX-License-Identifier: Apache-2.0
"""What wakes a client's service thread out of its sleep in poll."""

from __future__ import annotations

import contextlib
import select
import socket
import weakref

from dthreading.connection.os_calls import Pipe
from dthreading.errors import GroupUnreachable
from dthreading.wire.platforms import IS_POSIX, POLLIN

__all__ = ["Waker"]


class SocketPair:
    """In the place of a `Pipe` on Windows, where nothing but sockets can be waited for."""

    def __init__(self) -> None:
        self._reading, self._writing = socket.socketpair()
        self._reading.setblocking(False)
        self._writing.setblocking(False)
        with contextlib.suppress(OSError):  # it is TCP on Windows, which holds small writes back
            self._writing.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def fileno(self) -> int:
        return self._reading.fileno()

    def write(self) -> bool:
        try:
            self._writing.send(b"!")
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return True

    def drain(self) -> bool:
        try:
            return bool(self._reading.recv(4096))
        except OSError as error:
            return isinstance(error, BlockingIOError)

    def close(self) -> None:
        self._reading.close()
        self._writing.close()


class Waker:
    """Any thread may `wake`; all else belongs to the one that sleeps."""

    def __init__(self) -> None:
        self._woken = False
        self._pipe: Pipe | SocketPair | None = None
        """None: not there yet, or the program has closed it."""

    def wake(self) -> None:
        """The thread shall look."""
        pipe = self._pipe
        if self._woken or pipe is None:
            return
        try:
            self._woken = True
            if pipe.write():
                return
        except BaseException:
            self._woken = False  # or nobody else would wake it
            raise
        # The thread finds out when it wakes: at once where the end of the file has told it, else for a keepalive.
        self._woken = False
        self._lose(pipe)

    def begin(self) -> None:
        """A turn begins: whoever wakes the thread from here on gets another one.

        Raises:
            GroupUnreachable: the process has no descriptor left; without this the thread could serve nobody.

        """
        self._woken = False
        if self._pipe is None:
            try:
                pipe = Pipe() if IS_POSIX else SocketPair()
            except OSError as error:
                raise GroupUnreachable(f"the client's thread cannot begin: {error.strerror}") from None
            # Not closed before nobody can reach this, or somebody would find no way to wake the thread.
            weakref.finalize(self, pipe.close).atexit = False
            self._pipe = pipe

    def listen(self, poll: select.poll) -> None:
        """The thread is about to sleep there."""
        if self._pipe is not None:
            poll.register(self._pipe.fileno(), POLLIN)

    def woke(self, descriptor: int) -> bool:
        """Whether that is what has ended the sleep."""
        pipe = self._pipe
        if pipe is None or descriptor != pipe.fileno():
            return False
        if not pipe.drain():
            self._lose(pipe)
        return True

    def _lose(self, pipe: Pipe | SocketPair) -> None:
        if self._pipe is pipe:
            self._pipe = None

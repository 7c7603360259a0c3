# SPDX-License-Identifier: Apache-2.0
"""Wakes the service thread from its poll, through a self-pipe."""

from __future__ import annotations

import contextlib
import select
import socket
import weakref

from dthreading._system.os_calls import Pipe
from dthreading._system.platforms import IS_POSIX, POLLIN
from dthreading.errors import GroupUnreachable

__all__ = ["Waker"]


class SocketPair:
    """Replaces `Pipe` on Windows, where only sockets can be polled."""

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
    """Any thread may call `wake`. The rest is for the thread that sleeps."""

    def __init__(self) -> None:
        self._woken = False
        self._pipe: Pipe | SocketPair | None = None
        """None: not created yet, or closed by the program."""

    def wake(self) -> None:
        pipe = self._pipe
        if self._woken or pipe is None:
            return
        try:
            self._woken = True
            if pipe.write():
                return
        except BaseException:
            self._woken = False  # or all later wake-ups would be skipped
            raise
        # The thread notices when it next wakes: at once if poll reports the closed pipe, else for a keepalive.
        self._woken = False
        self._lose(pipe)

    def begin(self) -> None:
        """Starts an iteration: any `wake` from here on causes another one.

        Raises:
            GroupUnreachable: the process has no descriptor left for the pipe.

        """
        self._woken = False
        if self._pipe is None:
            try:
                pipe = Pipe() if IS_POSIX else SocketPair()
            except OSError as error:
                raise GroupUnreachable(f"the client's thread cannot begin: {error.strerror}") from None
            # Closed only once the waker is unreachable, so that every `wake` finds the pipe open.
            weakref.finalize(self, pipe.close).atexit = False
            self._pipe = pipe

    def listen(self, poll: select.poll) -> None:
        """Registers the pipe with `poll`."""
        if self._pipe is not None:
            poll.register(self._pipe.fileno(), POLLIN)

    def woke(self, descriptor: int) -> bool:
        """Whether `descriptor` is the pipe, which is then drained."""
        pipe = self._pipe
        if pipe is None or descriptor != pipe.fileno():
            return False
        if not pipe.drain():
            self._lose(pipe)
        return True

    def _lose(self, pipe: Pipe | SocketPair) -> None:
        if self._pipe is pipe:
            self._pipe = None

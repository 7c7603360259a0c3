# SPDX-License-Identifier: Apache-2.0
"""Wakes the service thread from its poll, by writing to a pipe that the thread polls too."""

import contextlib
import socket
import weakref
from typing import Final

from dthreading._system.descriptors import Pipe
from dthreading._system.platforms import IS_POSIX, POLLIN
from dthreading.errors import GroupUnreachable
lazy from dthreading._system.poller import Poller

_DRAIN_BYTES: Final = 4096


class SocketPair:
    """Replaces `Pipe` on Windows, where only sockets can be polled.

    As there, `write` and `drain` return False if the program has closed the descriptors.
    """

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
            return isinstance(error, BlockingIOError)  # a full buffer wakes the reader anyway
        return True

    def drain(self) -> bool:
        try:
            return bool(self._reading.recv(_DRAIN_BYTES))
        except OSError as error:
            return isinstance(error, BlockingIOError)

    def close(self) -> None:
        self._reading.close()
        self._writing.close()


class Waker:
    """Interrupts the service thread's poll through a pipe. Any thread may call `wake`, and only that thread the rest.

    The program may close the pipe's descriptors, for example when it becomes a daemon. `begin` then makes a new pipe.
    """

    def __init__(self) -> None:
        self._woken = False
        """Whether a wake-up was written in this iteration of the service thread's loop."""
        self._pipe: Pipe | SocketPair | None = None
        """The pipe, or None if it has not been created yet or the program has closed it."""

    def wake(self) -> None:
        """Ends the thread's poll, or its next one. Only the first call in an iteration writes to the pipe."""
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
        # The pipe is closed. The service thread still wakes: at once if its poll reports that, or else for its next
        # keepalive.
        self._woken = False
        self._forget_closed(pipe)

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

    def listen(self, poll: Poller) -> None:
        """Registers the pipe with `poll`."""
        if self._pipe is not None:
            poll.register(self._pipe.fileno(), POLLIN)

    def drain_if_own(self, descriptor: int) -> bool:
        """Handles a descriptor that the poll has reported: drains it and returns True if it is the pipe."""
        pipe = self._pipe
        if pipe is None or descriptor != pipe.fileno():
            return False
        if not pipe.drain():
            self._forget_closed(pipe)
        return True

    def _forget_closed(self, pipe: Pipe | SocketPair) -> None:
        """Forgets a pipe that was found closed, unless `begin` has replaced it already."""
        if self._pipe is pipe:
            self._pipe = None

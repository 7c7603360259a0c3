# SPDX-License-Identifier: Apache-2.0
"""A mutex among the forked descendants of one process, which works even after that process has ended.

A process holds it by binding an abstract socket address or, outside Linux, by locking a file. The system undoes either
if the process dies. Each *turn*, the time for which one process holds the mutex, has a new random name for that address
or file, so that another user cannot block the descendants by claiming it first.
"""

import contextlib
import errno
import mmap
import os
import socket
from collections.abc import Iterator
from typing import Final

from dthreading._client.local import socket_folder
from dthreading._client.local.countdown import POLL_S, Countdown
from dthreading._system.os_calls import sleep, urandom
from dthreading._system.platforms import IS_LINUX, IS_POSIX
from dthreading.wire.sockets.unix_sockets import AF_UNIX

__all__ = ["DescendantMutex"]

_TURN_BYTES: Final = 8
_TURN_PREFIX: Final = "dthreading-turn-"


class DescendantMutex:
    """The parent makes it, and its descendants inherit it. It is reentrant, and for one thread at a time."""

    def __init__(self) -> None:
        self._next_turn = mmap.mmap(-1, _TURN_BYTES)
        """Shared memory with the name of the next turn. Other users cannot see the name before it is claimed."""
        self._next_turn[:] = urandom(_TURN_BYTES)
        self._is_held = False

    @contextlib.contextmanager
    def hold(self) -> Iterator[None]:
        """Excludes the other descendants. Raises GroupUnreachable if one of them holds the mutex for too long."""
        if self._is_held:
            yield
            return
        claim = _claim_address if IS_LINUX else self._claim_file
        countdown = Countdown("another child of the same parent has not finished its first use of a private queue")
        while True:
            countdown.count_step()
            turn = self._next_turn[:]
            with claim(turn) as is_claimed:
                if is_claimed and not self._is_over(turn):  # another process may have used that turn meanwhile
                    try:
                        self._is_held = True
                        yield
                    finally:
                        self._is_held = False
                        self._next_turn[:] = urandom(_TURN_BYTES)
                    return
            sleep(POLL_S)

    def _is_over(self, turn: bytes) -> bool:
        return turn != self._next_turn[:]

    @contextlib.contextmanager
    def _claim_file(self, turn: bytes) -> Iterator[bool]:
        """Tries to lock a file that is named after the turn. Yields whether this process has it."""
        assert IS_POSIX
        path = f"{socket_folder.BASE}/{_TURN_PREFIX}{turn.hex()}"
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        except OSError:
            if not self._is_over(turn):
                raise
            yield False  # that turn is over, and another user has taken its name
            return
        try:
            yield socket_folder.try_lock(descriptor)
        finally:
            os.close(descriptor)
            # If the file were removed before its turn is over, two processes could lock different files of one name.
            if self._is_over(turn):
                with contextlib.suppress(OSError):
                    os.unlink(path)  # noqa: PTH108 - pathlib is slow to import


@contextlib.contextmanager
def _claim_address(turn: bytes) -> Iterator[bool]:
    """Tries to bind an abstract address that is named after the turn. Yields whether this process has it."""
    with socket.socket(AF_UNIX) as holder:
        yield _try_bind(holder, f"\0{_TURN_PREFIX}{turn.hex()}".encode())


def _try_bind(holder: socket.socket, address: bytes) -> bool:
    """Binds the socket. Returns False if the address is in use."""
    try:
        holder.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True

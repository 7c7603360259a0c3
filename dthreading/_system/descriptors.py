# SPDX-License-Identifier: Apache-2.0
"""Wraps the client's file descriptors and pipes, which the program may close without knowing of them.

A program that becomes a daemon closes all descriptors, and its next files reuse their numbers. If the client went on
writing to such a number, it would corrupt one of those files. So our descriptors get high numbers, which are seldom
reused, and `Descriptor` checks that a number still refers to the same file.
"""

import contextlib
import os
from typing import Final

from dthreading._system.os_calls import os_close, os_fcntl, os_fstat, os_pipe, os_read, os_write
from dthreading._system.platforms import IS_POSIX, fcntl

HIGH_DESCRIPTOR_MIN: Final = 512
"""The client's descriptors start here if the limit allows, so that the program's files rarely reuse their numbers."""

_DRAIN_BYTES: Final = 4096


def move_to_high_number(number: int) -> int:
    """Moves a descriptor to a number from `HIGH_DESCRIPTOR_MIN` on. Returns that, or on failure the old one."""
    if not IS_POSIX:  # Windows chooses the numbers itself
        return number
    try:
        high: int = os_fcntl(number, fcntl.F_DUPFD_CLOEXEC, HIGH_DESCRIPTOR_MIN)
    except OSError:  # the process's limit allows no such number
        return number
    os_close(number)
    return high


class Descriptor:
    """A file descriptor that notices when the program has closed it, and then leaves its number alone."""

    __slots__ = ("_identity", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self._identity = _identity_of(number)
        """Identifies the file that the number referred to at first; None once it is closed."""

    def is_ours(self) -> bool:
        """Returns whether the number still refers to the same file."""
        return self._identity is not None and _identity_of(self.number) == self._identity

    def close(self) -> None:
        """Closes the descriptor, unless the program already has."""
        if self.is_ours():
            os_close(self.number)
        self._identity = None


def _identity_of(number: int) -> tuple[int, int] | None:
    """Returns the device and inode of the descriptor's file; None if the descriptor is closed."""
    try:
        status = os_fstat(number)
    except OSError as error:
        if error.errno is None:  # not an error of fstat, but a signal handler's exception, such as TimeoutError
            raise
        return None
    return status.st_dev, status.st_ino


class Pipe:
    """A non-blocking pipe. Only for POSIX systems.

    Raises:
        OSError: the process has no descriptor left.

    """

    def __init__(self) -> None:
        reading, writing = os_pipe()
        self.reading = Descriptor(move_to_high_number(reading))
        self._writing = Descriptor(move_to_high_number(writing))
        assert IS_POSIX
        os.set_blocking(self.reading.number, False)
        os.set_blocking(self._writing.number, False)

    def fileno(self) -> int:
        """Returns the descriptor of the read end."""
        return self.reading.number

    def is_ours(self) -> bool:
        """Whether both ends are still open. Writing without a reader raises SIGPIPE, which may kill the program."""
        return self._writing.is_ours() and self.reading.is_ours()

    def write(self) -> bool:
        """Writes one byte, unless the pipe is full. Returns False if the program has closed the pipe."""
        if not self.is_ours():
            return False
        with contextlib.suppress(BlockingIOError):
            os_write(self._writing.number, b"!")
        return True

    def drain(self) -> bool:
        """Discards the bytes that were written. Returns False if the program has closed the pipe."""
        if not self.is_ours():
            return False
        with contextlib.suppress(BlockingIOError):
            os_read(self.reading.number, _DRAIN_BYTES)
        return True

    def close_writing(self) -> bool:
        """Closes the write end of an empty pipe, and returns whether all other processes have closed it too."""
        self._writing.close()
        with contextlib.suppress(BlockingIOError):
            # An empty pipe reads as b"" once it has no writer, and would block until then.
            return self.reading.is_ours() and not os_read(self.reading.number, 1)
        return False

    def close(self) -> None:
        self.reading.close()
        self._writing.close()

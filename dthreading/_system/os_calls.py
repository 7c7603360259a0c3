# SPDX-License-Identifier: Apache-2.0
"""The client's access to the operating system (clocks, threads, poll, descriptors), bound at import time.

Tests and libraries patch the standard library: frozen clocks, a sleep that returns at once, fake file systems. The
thread that keeps a lease alive must not be affected. Such tools search all modules for the functions that they know, so
each is wrapped in a `partial` here.

Sockets are not protected: a program that patches those wants no network.
"""

from __future__ import annotations

import _thread
import contextlib
import functools
import os
import select
import threading
import time

from dthreading._system.platforms import POLLIN, POLLNVAL, POLLOUT, SLEEPLESS_CLOCK, duplicate
from dthreading.errors import GroupUnreachable

TYPE_CHECKING = False  # type checkers know this name; `typing` is slower than all other imports here
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Final

__all__ = [
    "NEVER",
    "Descriptor",
    "Pipe",
    "Thread",
    "boottime",
    "check_stack_room",
    "check_threads",
    "monotonic",
    "poll",
    "raised",
    "run_in_thread",
    "sleep",
]

monotonic: Final = functools.partial(time.monotonic)
sleep: Final = functools.partial(time.sleep)
boottime: Final[Callable[[], float]] = (
    monotonic if SLEEPLESS_CLOCK is None else functools.partial(time.clock_gettime, SLEEPLESS_CLOCK)
)
"""A clock that goes on while the machine is suspended."""

NEVER: Final = float("inf")
"""A time that no clock reaches."""

Thread: Final = threading.Thread
_start_new_thread: Final = _thread.start_new_thread

_close: Final = functools.partial(os.close)
_fstat: Final = functools.partial(os.fstat)
_pipe: Final = functools.partial(os.pipe)
_read: Final = functools.partial(os.read)
_write: Final = functools.partial(os.write)

HIGH: Final = 512
"""Our descriptors start here, if the limit allows: the program's own files get the lowest free numbers."""


def raised(number: int) -> int:
    """Moves a descriptor to a number from `HIGH` on. Returns the new number, or the old one if that fails."""
    try:
        high = duplicate(number, HIGH)
    except OSError:
        return number
    _close(number)
    return high


class _Poll:
    """`select.poll` on top of `select.select`: Windows has no poll, and eventlet removes it."""

    def __init__(self) -> None:
        self._files: dict[int, int] = {}

    def register(self, file: Any, events: int) -> None:
        self._files[file if isinstance(file, int) else file.fileno()] = events

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        reading, writing = (
            [file for file, events in self._files.items() if events & kind] for kind in (POLLIN, POLLOUT)
        )
        try:
            # Windows reports a failed connect in the third list.
            readable, writable, failed = select.select(
                reading, writing, writing, None if timeout_ms is None else timeout_ms / 1000
            )
        except (OSError, ValueError):  # a descriptor was closed, which its user will find out
            return [(file, POLLNVAL) for file in self._files]
        ready = dict.fromkeys(readable, POLLIN)
        for file in (*writable, *failed):
            ready[file] = ready.get(file, 0) | POLLOUT
        return list(ready.items())


poll: Final[Callable[[], Any]] = functools.partial(getattr(select, "poll", _Poll))


def check_threads() -> None:
    """Call this before starting a thread.

    Raises:
        GroupUnreachable: threads were replaced by green ones after the import. The native locks that this package has
            bound would block the very thread that they wait for.

    """
    if _thread.start_new_thread is not _start_new_thread:
        raise GroupUnreachable(
            "threads were replaced after dthreading was imported, by gevent or eventlet perhaps: let that be patched in"
            " before the import"
        )


def run_in_thread(work: Callable[..., object], *arguments: object) -> None:
    """Runs `work` in a new thread. At interpreter shutdown no thread can be started, so it runs in this one, which no
    other waits for then.

    Raises:
        RuntimeError: there are too many threads.

    """
    if threading.main_thread().is_alive():
        Thread(target=work, args=arguments, name="dthreading-resolver", daemon=True).start()
    else:
        work(*arguments)


STACK_ROOM: Final = 14
"""Stack frames: more than a caller needs to read its own answer, down to the codec."""


def check_stack_room(levels: int = STACK_ROOM) -> None:
    """Raises RecursionError if fewer than `levels` frames are left. Waiting for the service thread takes fewer frames
    than reading one's own answer, as the release may have to. A deep recursion must not acquire what it cannot release.
    """
    if levels:
        check_stack_room(levels - 1)


class Descriptor:
    """A file descriptor that notices when the program has closed it. Daemons close all descriptors that they do not
    know, and their next files reuse the numbers. Such a file is never read, written or closed by us.
    """

    __slots__ = ("_file", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self._file = _file_of(number)

    def is_ours(self) -> bool:
        """Whether the number still refers to the same file."""
        return self._file is not None and _file_of(self.number) == self._file

    def close(self) -> None:
        """Closes it, unless the program already has."""
        if self.is_ours():
            _close(self.number)
        self._file = None


def _file_of(number: int) -> tuple[int, int] | None:
    try:
        status = _fstat(number)
    except OSError as error:
        if error.errno is None:  # a signal handler's TimeoutError
            raise
        return None
    return status.st_dev, status.st_ino


class Pipe:
    """A non-blocking pipe.

    Raises:
        OSError: the process has no descriptor left.

    """

    def __init__(self) -> None:
        self.reading, self._writing = (Descriptor(raised(number)) for number in _pipe())
        os.set_blocking(self.reading.number, False)
        os.set_blocking(self._writing.number, False)

    def fileno(self) -> int:
        """The read end."""
        return self.reading.number

    def is_ours(self) -> bool:
        """Whether both ends are. Writing without a reader would kill a program that leaves SIGPIPE at its default."""
        return self._writing.is_ours() and self.reading.is_ours()

    def write(self) -> bool:
        """Writes one byte, unless the pipe is full. False: the program has closed it."""
        if not self.is_ours():
            return False
        with contextlib.suppress(BlockingIOError):
            _write(self._writing.number, b"!")
        return True

    def drain(self) -> bool:
        """Empties the pipe. False: the program has closed it."""
        if not self.is_ours():
            return False
        with contextlib.suppress(BlockingIOError):
            _read(self.reading.number, 4096)
        return True

    def close_writing(self) -> bool:
        """Closes the write end. Returns whether no other process has it open; nothing may have been written."""
        self._writing.close()
        with contextlib.suppress(BlockingIOError):
            return self.reading.is_ours() and not _read(self.reading.number, 1)
        return False

    def close(self) -> None:
        self.reading.close()
        self._writing.close()

# SPDX-License-Identifier: Apache-2.0
"""What the client asks of the system, as it was when this was imported.

Tests and libraries put functions of their own in the place of the standard library's: clocks that stand still, a sleep
that returns at once, files that are none. Whoever keeps a lease alive must not notice. The tools for it go through the
names of all modules and replace what they know, so none of these is the very function.

Sockets are not among them: who takes those away wants no network.
"""

from __future__ import annotations

import _thread
import contextlib
import functools
import os
import select
import threading
import time

from dthreading.errors import GroupUnreachable
from dthreading.wire.platforms import POLLIN, POLLNVAL, POLLOUT, SLEEPLESS_CLOCK, duplicate

TYPE_CHECKING = False  # as type checkers know it: `typing` takes longer than all that is imported here
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any, Final

__all__ = [
    "Descriptor",
    "Pipe",
    "Thread",
    "check_room",
    "check_threads",
    "monotonic",
    "never_asleep",
    "poll",
    "raised",
    "run_beside",
    "sleep",
]

monotonic: Final = functools.partial(time.monotonic)
sleep: Final = functools.partial(time.sleep)
never_asleep: Final[Callable[[], float]] = (
    monotonic if SLEEPLESS_CLOCK is None else functools.partial(time.clock_gettime, SLEEPLESS_CLOCK)
)
"""A clock that goes on while the machine is suspended."""

Thread: Final = threading.Thread
_start_new_thread: Final = _thread.start_new_thread

_close: Final = functools.partial(os.close)
_fstat: Final = functools.partial(os.fstat)
_pipe: Final = functools.partial(os.pipe)
_read: Final = functools.partial(os.read)
_write: Final = functools.partial(os.write)

HIGH: Final = 512
"""Where our descriptors stand, if the process may have so many: its own files get the lowest free numbers."""


def raised(number: int) -> int:
    """The same file under a high number, and the given one closed; or the given one, where there is no other."""
    try:
        high = duplicate(number, HIGH)
    except OSError:
        return number
    _close(number)
    return high


class _Poll:
    """`select.poll` by way of `select.select`: Windows has no other, and eventlet takes the former away."""

    def __init__(self) -> None:
        self._files: dict[int, int] = {}

    def register(self, file: Any, events: int) -> None:
        self._files[file if isinstance(file, int) else file.fileno()] = events

    def poll(self, timeout_ms: float | None = None) -> list[tuple[int, int]]:
        reading, writing = (
            [file for file, events in self._files.items() if events & kind] for kind in (POLLIN, POLLOUT)
        )
        try:
            # Windows tells of a connect that has failed in the third list.
            readable, writable, failed = select.select(
                reading, writing, writing, None if timeout_ms is None else timeout_ms / 1000
            )
        except (OSError, ValueError):  # one of them was closed, and whoever uses it finds out
            return [(file, POLLNVAL) for file in self._files]
        ready = dict.fromkeys(readable, POLLIN)
        for file in (*writable, *failed):
            ready[file] = ready.get(file, 0) | POLLOUT
        return list(ready.items())


poll: Final[Callable[[], Any]] = functools.partial(getattr(select, "poll", _Poll))


def check_threads() -> None:
    """Before a thread of ours is started.

    Raises:
        GroupUnreachable: it would be none. Half of this package had the system's threads and locks when it was
            imported, and would wait with them for something that runs only while nobody waits.

    """
    if _thread.start_new_thread is not _start_new_thread:
        raise GroupUnreachable(
            "threads were replaced after dthreading was imported, by gevent or eventlet perhaps: let that be patched in"
            " before the import"
        )


def run_beside(work: Callable[..., object], *arguments: object) -> None:
    """In a thread of its own; in this one when the interpreter ends, since it starts no more then, and nobody waits for
    this thread but itself.

    Raises:
        RuntimeError: there are too many threads.

    """
    if threading.main_thread().is_alive():
        Thread(target=work, args=arguments, name="dthreading-resolver", daemon=True).start()
    else:
        work(*arguments)


ROOM: Final = 14
"""Calls inside each other: more than a caller that reads for itself needs, from its own down to the codec's."""


def check_room(levels: int = ROOM) -> None:
    """Raises RecursionError where a call that is made from here might. Whoever waits for the service thread gets by
    with less than a caller that reads for itself, as the release may have to: a recursion must not take what it cannot
    give back.
    """
    if levels:
        check_room(levels - 1)


class Descriptor:
    """A number of ours, for as long as it is: a program may close all descriptors that it does not know, as daemons do,
    and its next files get their numbers. What is another file by now is never read, written or closed.
    """

    __slots__ = ("_file", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self._file = _file_of(number)

    def is_ours(self) -> bool:
        """Whether the number still means what it meant."""
        return self._file is not None and _file_of(self.number) == self._file

    def close(self) -> None:
        """Closes it, unless somebody else has."""
        if self.is_ours():
            _close(self.number)
        self._file = None


def _file_of(number: int) -> tuple[int, int] | None:
    try:
        status = _fstat(number)
    except OSError:
        return None
    return status.st_dev, status.st_ino


class Pipe:
    """One that does not block.

    Raises:
        OSError: the process has no descriptor left.

    """

    def __init__(self) -> None:
        self.reading, self._writing = (Descriptor(raised(number)) for number in _pipe())
        os.set_blocking(self.reading.number, False)
        os.set_blocking(self._writing.number, False)

    def fileno(self) -> int:
        """Of the end that is read."""
        return self.reading.number

    def is_ours(self) -> bool:
        """Whether both ends still are. (To write where nobody reads would end a program that minds broken pipes.)"""
        return self._writing.is_ours() and self.reading.is_ours()

    def write(self) -> bool:
        """One byte, or none where it is full. False: it is gone."""
        if not self.is_ours():
            return False
        with contextlib.suppress(BlockingIOError):
            _write(self._writing.number, b"!")
        return True

    def drain(self) -> bool:
        """Takes out what is in it. False: it is gone."""
        if not self.is_ours():
            return False
        with contextlib.suppress(BlockingIOError):
            _read(self.reading.number, 4096)
        return True

    def close(self) -> None:
        """Both ends."""
        self.reading.close()
        self._writing.close()

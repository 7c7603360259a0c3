# SPDX-License-Identifier: Apache-2.0
"""A forked process that stops the user's command if `dthreading lock` is killed, and so loses its lock.

The watchdog reads pids from a pipe, and acts when the pipe closes. After a normal end it is killed before that.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Callable, Iterable

from dthreading._system import processes

assert sys.platform != "win32"

__all__ = ["Watchdog"]


class Watchdog:
    """The parent's handle on a new watchdog. Must be made before any thread is started, since it forks.

    Args:
        stop: called in the watchdog with the watched pids, once the parent has died.
        ignored_signals: the signals that must not end the watchdog.

    """

    def __init__(self, stop: Callable[[list[int]], None], ignored_signals: Iterable[int]) -> None:
        # The parent keeps the read end open too, so that a dead watchdog causes no SIGPIPE.
        self._read_end, self._write_end = os.pipe()
        self._pid: int | None = os.fork()
        """None once the watchdog has been reaped, since its pid may then be reused."""
        if self._pid == 0:  # in the child
            try:
                os.close(self._write_end)
                for number in ignored_signals:
                    signal.signal(number, signal.SIG_IGN)
                stop(_read_pids(self._read_end))
            finally:
                os._exit(0)

    def watch(self, pid: int) -> None:
        """Adds a process to stop if the parent dies. Takes no lock, so it may be called between fork and exec."""
        os.write(self._write_end, b"%d\n" % pid)

    def note_reaped(self, pids: list[int]) -> None:
        """Takes note of children that were reaped elsewhere, which may include the watchdog."""
        if self._pid in pids:
            self._pid = None

    def kill(self) -> None:
        """Ends the watchdog, which leaves the watched processes running."""
        pid = self._pid
        if pid is not None:
            self._pid = None
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)

    def close(self) -> None:
        """Kills the watchdog, and closes its pipe."""
        self.kill()
        os.close(self._write_end)
        os.close(self._read_end)


def _read_pids(descriptor: int) -> list[int]:
    """Reads until the pipe closes. Returns the pids, except for those of processes that are known to have exited."""
    with os.fdopen(descriptor, "rb") as pipe:
        # Each process is identified at once, since its pid may be given to another one later.
        by_pid = {pid: processes.find(pid) for pid in map(int, pipe)}
    # A process that `find` did not show is kept, since some systems do not list their processes.
    return [pid for pid, process in by_pid.items() if process is None or processes.is_alive(str(process))]

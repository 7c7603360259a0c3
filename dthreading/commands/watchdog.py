# SPDX-License-Identifier: Apache-2.0
"""A forked process that stops the user's command if `dthreading lock` is killed, and so loses its lock.

The watchdog reads pids from a pipe, and stops those processes when the pipe closes. A parent that ends normally kills
the watchdog first. The descendants of a dead parent cannot be traced, so on Linux the watchdog lists them in advance.
"""

import os
import select
import signal
import sys
import time
from collections.abc import Callable, Iterable
from typing import Final

from dthreading._system import processes
from dthreading._system.process_trees import descendants, session_of

assert sys.platform != "win32"

from dthreading.commands.forks import Fork  # noqa: E402 - for mypy, it is empty on Windows

__all__ = ["Watchdog"]

SCAN_MS: Final = 200
"""How often the descendants are listed. One that started since then is missed if it is an orphan when `lock` dies."""

SCAN_CPU_SHARE_MAX: Final = 0.02
"""The share of a CPU that listing may take. For a command with hundreds of threads, it is therefore done less often."""


class Watchdog(Fork):
    """The parent's handle on a new watchdog. Killing the watchdog leaves the watched processes running.

    Args:
        stop: called in the watchdog with the watched pids, once the parent has died.
        ignored_signals: the signals that must not end the watchdog.

    """

    def __init__(self, stop: Callable[[list[int]], None], ignored_signals: Iterable[int]) -> None:
        # The parent keeps the read end open too, so that a dead watchdog causes no SIGPIPE.
        self._read_end, self._write_end = os.pipe()
        parent = os.getpid()
        unrelated = set(descendants(parent))  # the witness, and those of a shell that started us with `exec`

        def guard() -> None:
            os.close(self._write_end)
            for number in ignored_signals:
                signal.signal(number, signal.SIG_IGN)
            os.setpgid(0, 0)  # so that SIGKILL to the parent's group spares us
            stop(_collect_pids(self._read_end, parent, unrelated | {os.getpid()}))

        super().__init__(b"lock-watchdog", guard)

    def watch(self, pid: int) -> None:
        """Adds a process to stop if the parent dies. Takes no lock, so it may be called between fork and exec."""
        os.write(self._write_end, b"%d\n" % pid)

    def close(self) -> None:
        """Closes the pipe. Unless the watchdog was killed, waits until it has stopped the watched processes."""
        os.close(self._write_end)
        self.wait()
        os.close(self._read_end)


def _collect_pids(descriptor: int, parent: int, unrelated: set[int]) -> list[int]:
    """Reads until the pipe closes. Returns the pids read, and those of the parent's descendants except daemons."""
    # Each process is identified at once, since its pid may be given to another one later.
    by_pid: dict[int, processes.Process | None] = {}
    seen: set[processes.Process] = set()
    pause_ms: float = SCAN_MS
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    with os.fdopen(descriptor, "rb", buffering=0) as pipe:
        for pid in map(int, pipe):  # the first is that of the command
            by_pid[pid] = processes.find(pid)
            while not poller.poll(pause_ms):
                began_s = time.process_time()
                seen = {process for process in seen if processes.is_alive(str(process))}
                seen.update(filter(None, map(processes.find, descendants(parent, unrelated))))
                pause_ms = max(SCAN_MS, 1000 * (time.process_time() - began_s) / SCAN_CPU_SHARE_MAX)
    own_session = os.getsid(0)  # a daemon has left it
    by_pid |= {process.pid: process for process in seen if session_of(process.pid) == own_session}
    # A process that `find` did not show is kept, since some systems do not list their processes.
    return [pid for pid, process in by_pid.items() if process is None or processes.is_alive(str(process))]

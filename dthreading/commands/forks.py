# SPDX-License-Identifier: Apache-2.0
"""The forked processes that help `dthreading lock`: the `watchdog` and the `witness`."""

import contextlib
import os
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

assert sys.platform != "win32"


class Fork:
    """The parent's handle on a new process that calls `work` and exits. Must be made before any thread is started.

    On Linux, `ps` shows the process as `name`, followed by `arguments`. Both must fit into the parent's command line.
    """

    def __init__(self, name: bytes, work: Callable[[], None], arguments: Sequence[str] = ()) -> None:
        self._pid: int | None = os.fork()
        """None once the process has been reaped, since its pid may then be reused."""
        if self._pid == 0:  # in the child
            try:
                rename(name, arguments)
                work()
            finally:
                os._exit(0)

    def note_reaped(self, pids: list[int]) -> None:
        """Takes note of children that were reaped elsewhere, which may include this one."""
        if self._pid in pids:
            self._pid = None

    def wait(self) -> None:
        """Waits until the process exits."""
        if self._pid is not None:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(self._pid, 0)
            self._pid = None

    def kill(self) -> None:
        """Ends the process, and waits for it."""
        pid = self._pid
        if pid is not None:
            self._pid = None
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)


def rename(name: bytes, arguments: Sequence[str]) -> None:
    """Takes a new name and command line, so that a `pkill` of the parent spares this process."""
    with contextlib.suppress(OSError, ValueError):  # only Linux has these files and fields
        Path("/proc/self/comm").write_bytes(name)
        start, end = map(int, Path("/proc/self/stat").read_bytes().split()[47:49])  # the command line's addresses
        line = b"\0".join([name, *map(os.fsencode, arguments)])
        with Path("/proc/self/mem").open("r+b", buffering=0) as memory:
            os.pwrite(memory.fileno(), line.ljust(end - start, b"\0")[: end - start], start)

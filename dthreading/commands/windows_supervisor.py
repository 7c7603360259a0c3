# SPDX-License-Identifier: Apache-2.0
"""Runs the child process of `dthreading lock` on Windows, in a job object that ends with the lock.

Windows cannot ask a process to end, so a command whose lock is lost is killed at once. The console itself sends Ctrl-C
to the command.
"""

import contextlib
import ctypes
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Self

from dthreading._system import windows

assert sys.platform == "win32"


POLL_S: Final = 0.05
"""How often to check whether the command may continue."""


class WindowsSupervisor:
    """The counterpart of `supervisor.Supervisor`, with the same interface.

    Args:
        grace_s: None if the command is never to be stopped. Any number means that it is killed at once.

    """

    _job: windows.JobObject
    """The job object that contains the command and its descendants. `__enter__` makes it."""

    def __init__(self, grace_s: float | None) -> None:
        self._may_stop = grace_s is not None
        self.was_interrupted = False
        """Whether Ctrl-C or Ctrl-Break has come."""

    def __enter__(self) -> Self:
        self._job = windows.JobObject()
        return self

    def __exit__(self, *_: object) -> None:
        self._job.kill()

    def run(self, command: Sequence[str], environment: Mapping[str, str], may_continue: Callable[[], bool]) -> int:
        """Runs the command until it exits, and returns its exit code. Raises OSError if it cannot be started."""
        for number in (signal.SIGINT, signal.SIGBREAK):
            signal.signal(number, self._on_signal)
        name, *arguments = command
        # CreateProcess would not find a script such as a .bat file, and would search our interpreter's folder first.
        program = shutil.which(name) or name
        process = self._job.start([program, *arguments], env=environment, close_fds=False)
        if not self._may_stop:
            self._job.release()  # from now on, `kill` does not affect the command
        while process.returncode is None and may_continue():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(POLL_S)
        if process.returncode is None or self.was_interrupted:
            self._job.kill()
        else:
            self._job.release()  # what a finished command has left in the background goes on
        return ctypes.c_int32(process.wait()).value  # `sys.exit` takes no unsigned code, such as that of a crash

    def _on_signal(self, *_: object) -> None:
        self.was_interrupted = True

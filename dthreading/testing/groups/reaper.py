# SPDX-License-Identifier: Apache-2.0
"""Kills child processes and removes a temporary folder when their owner exits, even by SIGKILL.

A helper process makes the folder, and leads the process group in which the children are started. When its parent is
gone, it kills that group and all other registered groups, and removes the folder. Run as a script, this file is that
helper; it needs only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import weakref
from pathlib import Path
from typing import Any, Final, Self

__all__ = ["Reaper"]

POLL_S: Final = 0.5
"""How often the helper checks for its parent. End of input is not enough: forked children may hold the pipe open."""

REMOVALS_MAX: Final = 50
"""How often it tries to remove the folder, to which processes that were just killed may still be writing."""


class Reaper:
    """Starts processes, and has a folder for them. A context manager that cleans up both."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0
        )
        assert self._process.stdout is not None
        self.folder = Path(os.fsdecode(self._process.stdout.readline().rstrip(b"\n")))
        self.group = self._process.pid
        """The id of the process group that is killed at the end."""
        self._end = weakref.finalize(self, _end, self._process, os.getpid())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a process in that group, which Ctrl-C at the terminal does not reach. Options are as for `Popen`."""
        return subprocess.Popen(command, process_group=self.group, **options)

    def start_in_own_group(self, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a process in a group of its own, which can be signalled. Call `forget` once it has exited."""
        process = subprocess.Popen(command, process_group=0, **options)
        self._register(process.pid)
        return process

    def forget(self, process: subprocess.Popen[Any]) -> None:
        """Unregisters the process group, whose id may be reused now."""
        self._register(-process.pid)

    def close(self) -> None:
        """Kills all processes and removes the folder, and returns when that is done."""
        self._end()

    def _register(self, number: int) -> None:
        assert self._process.stdin is not None
        os.write(self._process.stdin.fileno(), b"%d\n" % number)


def _end(helper: subprocess.Popen[bytes], owner: int) -> None:
    assert helper.stdin is not None
    assert helper.stdout is not None
    helper.stdin.close()
    if os.getpid() == owner:  # a forked child only closes its copy of the pipe
        helper.stdout.read()  # until the helper has exited
        helper.wait()
    helper.stdout.close()


def _main() -> None:
    """The helper's main function."""
    parent = os.getppid()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    folder = tempfile.mkdtemp(prefix="dthreading-")
    os.write(1, os.fsencode(folder) + b"\n")
    received = b""
    while True:
        if select.select([0], [], [], POLL_S)[0]:
            if not (data := os.read(0, 4096)):
                break
            received += data
        elif os.getppid() != parent:
            break
    last = {abs(number): number for number in map(int, received.split())}
    for apart in [number for number in last.values() if number > 0]:
        with contextlib.suppress(OSError):  # it has exited
            os.killpg(apart, signal.SIGKILL)
    group = os.getpid()
    if os.fork():
        while True:  # keeps the group's id from being reused, until it is killed with the group
            signal.pause()
    os.setpgid(0, 0)
    os.killpg(group, signal.SIGKILL)
    for _ in range(REMOVALS_MAX):
        shutil.rmtree(folder, ignore_errors=True)
        if not Path(folder).exists():
            break
        time.sleep(0.1)


if __name__ == "__main__":
    with contextlib.suppress(BrokenPipeError):  # the parent was gone before it could read
        _main()

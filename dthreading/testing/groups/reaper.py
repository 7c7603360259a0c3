# SPDX-License-Identifier: Apache-2.0
"""Processes and a folder that end with the process that made them, however that ends: also by SIGKILL.

A second process, the keeper, makes the folder and leads the process group in which all others are started. Once its
parent is gone, it kills that group and those that it was told of, and removes the folder. Run as a program, this file
is the keeper; it needs the standard library alone.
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

LOOK_S: Final = 0.5
"""How often the keeper looks for its parent, whose forked children may hold the pipe open that ends otherwise."""

REMOVALS_MAX: Final = 50
"""So often it tries to remove the folder, in which processes may still be writing that were just killed."""


class Reaper:
    """Starts processes, and has a folder for them. A context manager that leaves nothing."""

    def __init__(self) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-I", "-S", __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, process_group=0
        )
        assert self._process.stdout is not None
        self.folder = Path(os.fsdecode(self._process.stdout.readline().rstrip(b"\n")))
        self.group = self._process.pid
        """The process group of all that is to end with us."""
        self._end = weakref.finalize(self, _end, self._process, os.getpid())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self, words: list[str], **options: Any) -> subprocess.Popen[Any]:
        """A process that ends with us. Ctrl-C at the terminal is not meant for it. Options as for `Popen`."""
        return subprocess.Popen(words, process_group=self.group, **options)

    def start_apart(self, words: list[str], **options: Any) -> subprocess.Popen[Any]:
        """The same in a process group of its own, which may be signalled. `forget` it once that has ended."""
        process = subprocess.Popen(words, process_group=0, **options)
        self._tell(process.pid)
        return process

    def forget(self, process: subprocess.Popen[Any]) -> None:
        """Its number may be given to a stranger now."""
        self._tell(-process.pid)

    def close(self) -> None:
        """All that was started is killed, and the folder removed, by the time this returns."""
        self._end()

    def _tell(self, number: int) -> None:
        assert self._process.stdin is not None
        os.write(self._process.stdin.fileno(), b"%d\n" % number)


def _end(keeper: subprocess.Popen[bytes], owner: int) -> None:
    assert keeper.stdin is not None
    assert keeper.stdout is not None
    keeper.stdin.close()
    if os.getpid() == owner:  # else a forked child ends, which has only had a copy of the pipe
        keeper.stdout.read()  # until nobody has its other end
        keeper.wait()
    keeper.stdout.close()


def keep() -> None:
    """What the keeper does."""
    parent = os.getppid()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    folder = tempfile.mkdtemp(prefix="dthreading-")
    os.write(1, os.fsencode(folder) + b"\n")
    told = b""
    while True:
        if select.select([0], [], [], LOOK_S)[0]:
            if not (came := os.read(0, 4096)):
                break
            told += came
        elif os.getppid() != parent:
            break
    last = {abs(number): number for number in map(int, told.split())}
    for apart in [number for number in last.values() if number > 0]:
        with contextlib.suppress(OSError):  # it has ended
            os.killpg(apart, signal.SIGKILL)
    group = os.getpid()
    if os.fork():
        while True:  # it has to be there as long as its group is to be killed by its number, and is killed with it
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
        keep()

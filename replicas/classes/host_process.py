# SPDX-License-Identifier: Apache-2.0
"""The main loop of a host process: frames in two pipes, the running call in shared memory, and log lines."""

from __future__ import annotations

import contextlib
import ctypes
import io
import logging
import mmap
import os
import resource
import select
import signal
import sys
import time
from itertools import count
from typing import Final

from replicas.classes.host import Host
from replicas.classes.host_messages import BOARD, MAKING, READ_BYTES, Key, frame, frames
from replicas.classes.library import Clock

__all__ = ["main"]

MEMORY_SHARE: Final = 4
"""A host may take a quarter of the machine's memory: its replica has all that it keeps once more."""

_PR_SET_PDEATHSIG: Final = 1


class _Lines(io.TextIOBase):
    """Stands in the place of `sys.stdout` or `sys.stderr`: each line says whose it is."""

    whose = ""

    def __init__(self) -> None:
        self._begun = ""

    def write(self, text: str) -> int:
        *lines, self._begun = (self._begun + text).split("\n")
        for line in lines:
            os.write(2, f"{_Lines.whose!r}: {line}\n".encode(errors="backslashreplace"))
        return len(text)

    def fileno(self) -> int:
        return 2


def main(told: int, says: int, board_number: int, path: list[str]) -> None:
    """Serves until its replica has gone. `path`: where the program that brought the classes has its packages."""
    board, answers, news = mmap.mmap(board_number, BOARD.size), os.fdopen(says, "wb"), select.poll()
    news.register(told, select.POLLIN)
    os.set_inheritable(told, False)
    os.set_inheritable(says, False)
    _settle_in(path)
    serials = count(1)

    def begins(run: int, key: Key, name: str) -> None:
        _Lines.whose = name
        BOARD.pack_into(board, 0, next(serials), run, *key)

    clock = Clock(time.time, slack_s=0.002)
    time.monotonic = clock.time  # what a library keeps of it on `self` has to mean the same in the next host
    host, held, pid = Host(clock, begins, is_alone=True), bytearray(), os.getpid()
    while os.getpid() == pid:  # a method may fork
        begins(0, MAKING, "")
        if not host.due or news.poll(0):
            came = os.read(told, READ_BYTES)
            if not came:
                break
            held += came
            for message in frames(held):
                host.step(message)
        if host.due:
            answers.write(frame(host.take()))
            answers.flush()
    os._exit(0)  # whatever threads a method has left


def _settle_in(path: list[str]) -> None:
    """Whatever goes wrong here, the replica is not to suffer."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    most = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // MEMORY_SHARE
    with contextlib.suppress(ValueError):  # it is lower already
        resource.setrlimit(resource.RLIMIT_DATA, (most, most))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w") as file:  # noqa: PTH123
        file.write("1000")
    sys.path[:] = dict.fromkeys([*path, *sys.path])
    sys.stdout, sys.stderr = _Lines(), _Lines()
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s: %(message)s")

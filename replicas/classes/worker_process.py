# SPDX-License-Identifier: Apache-2.0
"""The main loop of a worker process: frames in two pipes, the running call in shared memory, and log lines."""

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

from replicas.classes.library import Clock
from replicas.classes.worker import Worker
from replicas.classes.worker_messages import BOARD, MAKING, READ_BYTES, Key, frame, frames

__all__ = ["main"]

MEMORY_SHARE: Final = 4
"""A worker may take a quarter of the machine's memory, since its replica holds another copy of all state."""

_PR_SET_PDEATHSIG: Final = 1


class _Lines(io.TextIOBase):
    """Replaces `sys.stdout` or `sys.stderr`, and prefixes each line with the name of the running object."""

    prefix = ""

    def __init__(self) -> None:
        self._partial = ""

    def write(self, text: str) -> int:
        *lines, self._partial = (self._partial + text).split("\n")
        for line in lines:
            os.write(2, f"{_Lines.prefix!r}: {line}\n".encode(errors="backslashreplace"))
        return len(text)

    def fileno(self) -> int:
        return 2


def main(in_fd: int, out_fd: int, board_fd: int, path: list[str]) -> None:
    """Serves until its replica has gone. `path`: the `sys.path` of the program that registered the classes."""
    board, answers, poller = mmap.mmap(board_fd, BOARD.size), os.fdopen(out_fd, "wb"), select.poll()
    poller.register(in_fd, select.POLLIN)
    os.set_inheritable(in_fd, False)
    os.set_inheritable(out_fd, False)
    _set_up_process(path)
    serials = count(1)

    def begins(run: int, key: Key, name: str) -> None:
        _Lines.prefix = name
        BOARD.pack_into(board, 0, next(serials), run, *key)

    clock = Clock(time.time, slack_s=0.002)
    time.monotonic = clock.time  # a time stored on `self` must mean the same in the next worker
    worker, buffer, pid = Worker(clock, begins, is_alone=True), bytearray(), os.getpid()
    while os.getpid() == pid:  # a method may fork
        begins(0, MAKING, "")
        if not worker.due or poller.poll(0):
            data = os.read(in_fd, READ_BYTES)
            if not data:
                break
            buffer += data
            for message in frames(buffer):
                worker.step(message)
        if worker.due:
            answers.write(frame(worker.take()))
            answers.flush()
    os._exit(0)  # without waiting for threads that a method has started


def _set_up_process(path: list[str]) -> None:
    """Limits this process so that it neither starves the replica of memory nor outlives it; redirects its output."""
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

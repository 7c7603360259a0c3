# SPDX-License-Identifier: Apache-2.0
"""Sends signals to the process group of a program.

Linux gives a process's signal to its main thread, unless the process is stopped or has just been resumed. Then the
first thread to wake takes it. Python runs handlers only in the main thread, which sleeps on if another has taken the
signal. So SIGTERM is addressed to the main thread itself. Resuming the process first would not do: nothing tells when
all its threads have woken, and it would run on meanwhile.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
from pathlib import Path
from typing import Final

from dthreading._system import processes

__all__ = ["is_member", "send"]

SIGTERM_BIT: Final = 1 << (signal.SIGTERM - 1)
"""In the signal masks of /proc/PID/status."""


def is_member(pid: int, group: int) -> bool:
    """Whether the process belongs to the group."""
    try:
        return os.getpgid(pid) == group
    except OSError:
        return False


def send(group: int, number: int) -> bool:
    """Signals a process group. Returns False if all its processes have exited."""
    if number == signal.SIGTERM and _terminate_main_threads(group):
        return True
    try:
        os.killpg(group, number)
    except (ProcessLookupError, PermissionError):  # macOS raises the latter for zombies
        return False
    return True


def _terminate_main_threads(group: int) -> bool:
    """Sends SIGTERM to each process. Returns False, and sends nothing, if that is needless or impossible."""
    tgkill = getattr(ctypes.CDLL(None), "tgkill", None)
    if tgkill is None or not processes.is_our_proc():
        return False
    members = [pid for pid in processes.pids() if is_member(pid, group)]
    handling = [pid for pid in members if _main_thread_handles_sigterm(pid)]
    if not handling:
        return False
    for pid in members:
        if pid in handling:
            tgkill(pid, pid, signal.SIGTERM)  # the main thread has the id of the process
        else:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGTERM)
    return True


def _main_thread_handles_sigterm(pid: int) -> bool:
    """Whether the process has a handler, and a main thread that is alive and does not block the signal."""
    try:
        lines = Path(f"/proc/{pid}/status").read_bytes().splitlines()
    except OSError:
        return False
    status = {name: value for name, _, value in (line.partition(b":") for line in lines)}
    caught = int(status.get(b"SigCgt", b"0"), 16)
    blocked = int(status.get(b"SigBlk", b"0"), 16)
    return bool(caught & ~blocked & SIGTERM_BIT) and processes.find(pid) is not None

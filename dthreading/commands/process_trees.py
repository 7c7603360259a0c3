# SPDX-License-Identifier: Apache-2.0
"""Finds and stops processes together with their descendants."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Callable
from typing import Final

from dthreading._system import processes

assert sys.platform != "win32"

__all__ = ["process_tree", "signal_all", "stop_tree"]

POLL_S: Final = 0.05
"""How often to check whether processes have exited."""


def stop_tree(pids: list[int], grace_s: float, on_poll: Callable[[], None] = lambda: None) -> None:
    """Sends SIGTERM to these processes and their descendants, and SIGKILL to those that are left after `grace_s`.

    Calls `on_poll` at intervals while it waits.
    """
    deadline = time.monotonic() + grace_s
    tree = process_tree(pids)
    signal_all(tree, signal.SIGTERM)  # parents first, or a shell would run its next command
    signal_all(tree, signal.SIGCONT)  # a suspended process must run to handle SIGTERM
    while tree := process_tree(tree):
        if time.monotonic() >= deadline:
            break
        time.sleep(POLL_S)
        on_poll()
    signal_all(tree, signal.SIGKILL)


def process_tree(pids: list[int]) -> list[int]:
    """Those of `pids` that still run, and their descendants where the system shows them."""
    if processes.find(os.getpid()) is None:  # this system does not list its processes
        return signal_all(pids, 0)  # signal 0 only checks that they exist
    return processes.with_descendants(pids)


def signal_all(pids: list[int], number: int) -> list[int]:
    """Sends the signal, and returns the processes that it reached."""
    reached = []
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.append(pid)
    return reached

# SPDX-License-Identifier: Apache-2.0
"""Reaps children: for their exit codes, or as init does, in a Linux process that becomes the parent of orphans."""

import contextlib
import os
import signal
import sys

__all__ = ["keep_exit_codes", "reap_children"]


def keep_exit_codes() -> None:
    """Stops ignoring SIGCHLD, if our parent has passed that on: `subprocess` would report 0 for every child."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGCHLD) is signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def reap_children(except_pids: set[int]) -> list[int]:
    """Reaps the children that have exited, and returns their pids. Those in `except_pids` are left to their owners."""
    reaped: list[int] = []
    if sys.platform == "linux":
        peek = os.WEXITED | os.WNOHANG | os.WNOWAIT
        with contextlib.suppress(ChildProcessError):
            while exited := os.waitid(os.P_ALL, 0, peek):
                if exited.si_pid in except_pids:  # `waitid` would report it again until its owner has reaped it
                    break
                os.waitpid(exited.si_pid, 0)
                reaped.append(exited.si_pid)
    return reaped

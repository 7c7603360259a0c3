# SPDX-License-Identifier: Apache-2.0
"""Reaps children as init does, for a process that becomes the parent of orphans. Only Linux needs that."""

import contextlib
import os
import sys

__all__ = ["reap_children"]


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

# SPDX-License-Identifier: Apache-2.0
"""The signals that a test sends to its replicas, and what takes their place on Windows."""

import contextlib
import signal
import subprocess
import sys
import weakref
from collections.abc import Callable
from typing import Any, Final

__all__ = ["REPLICA_INPUT", "SIGCONT", "SIGKILL", "SIGSTOP", "send_signal"]

if sys.platform != "win32":
    from signal import SIGCONT, SIGKILL, SIGSTOP

    REPLICA_INPUT: Final = subprocess.DEVNULL
    """The standard input of a replica. On Windows, closing it stands for SIGTERM (see `slow_disk`)."""

    def send_signal(process: subprocess.Popen[Any], number: int) -> None:
        """Sends the signal, unless the process has exited."""
        process.send_signal(number)

else:
    import psutil

    SIGKILL, SIGCONT, SIGSTOP = 9, 18, 19  # Windows lacks these signals; the numbers are those of Linux

    REPLICA_INPUT: Final = subprocess.PIPE

    _paused: Final[weakref.WeakSet[subprocess.Popen[Any]]] = weakref.WeakSet()
    """The suspended processes. None is suspended twice, since Windows would then need two calls to resume it."""

    def send_signal(process: subprocess.Popen[Any], number: int) -> None:
        """Imitates the effect that the signal has on POSIX."""
        if number == signal.SIGTERM and process.stdin is not None:
            process.stdin.close()
        elif number == SIGKILL:
            psutil.wait_procs(_call_on_tree(process, psutil.Process.kill))
        elif number == SIGSTOP:
            if process not in _paused:
                _paused.add(process)
                _call_on_tree(process, psutil.Process.suspend)
        elif number == SIGCONT:
            if process in _paused:
                _paused.remove(process)
                _call_on_tree(process, psutil.Process.resume)
        else:
            process.send_signal(number)

    def _call_on_tree(process: subprocess.Popen[Any], method: Callable[[psutil.Process], None]) -> list[psutil.Process]:
        """Calls a method of `psutil.Process` on the process and its descendants, and returns them.

        Descendants are included because the `python.exe` of a virtual environment only starts the real interpreter.
        """
        tree = []
        if process.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess):
                root = psutil.Process(process.pid)
                tree = [root, *root.children(recursive=True)]
        for member in tree:
            with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it has exited, or is exiting
                method(member)
        return tree

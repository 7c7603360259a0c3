# SPDX-License-Identifier: Apache-2.0
"""A command that may run only while this process allows it: its start, its signals, and how it is stopped.

It stays in our process group, so a terminal, Ctrl-Z and pipes work as they would without us.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Self

from dthreading.wire import processes

__all__ = ["Supervisor"]

PASSED_ON: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)

LOOK_S: Final = 0.05
"""How often to check whether the command may go on, or has ended after being stopped."""


class Supervisor:
    """Supervises one command. Must be entered before any thread is started, since it forks.

    Args:
        grace_s: from SIGTERM to SIGKILL when the command is stopped; None: it never is.

    """

    def __init__(self, grace_s: float | None) -> None:
        self._grace_s = grace_s
        self._process: subprocess.Popen[bytes] | None = None
        self._early: list[int] | None = None
        """Signals that came while the command was being started; None before that."""
        self.was_interrupted = False
        """Whether SIGINT has come."""

    def __enter__(self) -> Self:
        watched, self._to_guard = os.pipe()
        self._guard = os.fork()
        if not self._guard:
            try:
                os.close(self._to_guard)
                self._stand_guard(watched)
            finally:
                os._exit(0)
        self._watched = watched  # kept, so that a guard that has gone breaks no pipe
        for number in PASSED_ON:
            if signal.getsignal(number) is not signal.SIG_IGN:  # as by nohup, which is meant for the command, too
                signal.signal(number, self._heard)
        return self

    def __exit__(self, *_: object) -> None:
        self._dismiss_guard()
        os.close(self._to_guard)
        os.close(self._watched)

    def run(self, words: Sequence[str], environment: Mapping[str, str], may_go_on: Callable[[], bool]) -> int:
        """Runs the command to its end; its status as a shell gives it.

        Raises:
            OSError: it cannot be started.

        """
        self._early = []
        # Descriptors that we were given are the command's; our own are closed at exec.
        process = self._process = subprocess.Popen(  # noqa: S603 - as typed
            words,
            env=environment,
            close_fds=False,
            # It tells the guard itself, before it runs: we may be killed as soon as it does.
            preexec_fn=lambda: os.write(self._to_guard, b"%d" % os.getpid()),  # noqa: PLW1509 - which takes no lock
        )
        for number in self._early:
            process.send_signal(number)
        waiting = threading.Thread(target=process.wait, daemon=True)
        waiting.start()
        while waiting.is_alive() and may_go_on():
            waiting.join(LOOK_S)
        if waiting.is_alive():
            self._stop(process.pid)
        waiting.join()
        self._dismiss_guard()
        return process.returncode if process.returncode >= 0 else 128 - process.returncode

    def _heard(self, number: int, _: object) -> None:
        self.was_interrupted |= number == signal.SIGINT
        if self._early is None:
            sys.exit(128 + number)  # a clean exit leaves the lock's queue at once
        elif self._process is None:
            self._early.append(number)
        elif number not in {signal.SIGINT, signal.SIGQUIT} or not _has_terminal():  # which has sent it to both of us
            self._process.send_signal(number)

    def _stand_guard(self, watched: int) -> None:
        """In a process of its own: stops the command when we are killed, since our lock passes on then."""
        for number in PASSED_ON:
            signal.signal(number, signal.SIG_IGN)
        with os.fdopen(watched, "rb") as pipe:
            if pid := pipe.read():
                self._stop(int(pid))

    def _dismiss_guard(self) -> None:
        if guard := self._guard:
            self._guard = 0
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                os.kill(guard, signal.SIGKILL)
                os.waitpid(guard, 0)

    def _stop(self, pid: int) -> None:
        """Stops the command and all its descendants: a shell that is ended leaves its children running."""
        if self._grace_s is None:
            return
        deadline = time.monotonic() + self._grace_s
        family = _family({pid})
        _send(family, signal.SIGTERM)
        _send(family, signal.SIGCONT)
        while (family := _family(family)) and time.monotonic() < deadline:
            time.sleep(LOOK_S)
        _send(family, signal.SIGKILL)


def _family(pids: set[int]) -> set[int]:
    """Those of them that still run, and their descendants where the system shows them in /proc."""
    if processes.find(os.getpid()) is None:
        return _send(pids, 0)
    listed = (processes.find(int(name)) for name in os.listdir("/proc") if name.isdecimal())  # noqa: PTH208
    parents = {process.pid: process.parent for process in listed if process is not None}
    family = pids & parents.keys()
    while children := {pid for pid, parent in parents.items() if parent in family} - family:
        family |= children
    return family


def _send(pids: set[int], number: int) -> set[int]:
    """Sends the signal, and returns the processes that it reached."""
    reached = set()
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.add(pid)
    return reached


def _has_terminal() -> bool:
    """Whether we run in the foreground of a terminal."""
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False

# SPDX-License-Identifier: Apache-2.0
"""Runs the child process of `dthreading lock`: forwards signals, and stops it when the lock is lost.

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

from dthreading._system import processes

__all__ = ["Supervisor"]

FORWARDED: Final = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)

POLL_S: Final = 0.05
"""How often to check whether the command may continue, or has exited after SIGTERM."""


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
        self._terminated: list[processes.Process | None] = []
        """The command and its descendants when SIGTERM was forwarded. Once it has died, nothing relates them to it."""
        self.was_interrupted = False
        """Whether SIGINT has come."""

    def __enter__(self) -> Self:
        watched, self._to_watchdog = os.pipe()
        self._watchdog = os.fork()
        if not self._watchdog:
            try:
                os.close(self._to_watchdog)
                self._run_watchdog(watched)
            finally:
                os._exit(0)
        self._watched = watched  # kept, so that a dead watchdog causes no SIGPIPE
        for number in FORWARDED:
            if signal.getsignal(number) is not signal.SIG_IGN:  # as by nohup, which is meant for the command, too
                signal.signal(number, self._on_signal)
        return self

    def __exit__(self, *_: object) -> None:
        self._kill_watchdog()
        os.close(self._to_watchdog)
        os.close(self._watched)

    def run(self, command: Sequence[str], environment: Mapping[str, str], may_continue: Callable[[], bool]) -> int:
        """Runs the command until it exits, and returns its status as a shell would.

        Raises:
            OSError: it cannot be started.

        """
        self._early = []
        # Descriptors that we were given are the command's; our own are closed at exec.
        process = self._process = subprocess.Popen(  # noqa: S603 - as typed
            command,
            env=environment,
            close_fds=False,
            # The child sends its pid to the watchdog before exec: we may be killed as soon as it runs.
            preexec_fn=lambda: os.write(self._to_watchdog, b"%d" % os.getpid()),  # noqa: PLW1509 - which takes no lock
        )
        for number in self._early:
            process.send_signal(number)
        waiting = threading.Thread(target=process.wait, daemon=True)
        waiting.start()
        while waiting.is_alive() and may_continue():
            waiting.join(POLL_S)
        if waiting.is_alive():
            self._stop(process.pid)
        waiting.join()
        if process.returncode == -signal.SIGTERM:  # it has had no chance to stop its children
            self._stop(*[one.pid for one in self._terminated if one is not None and processes.is_alive(str(one))])
        self._kill_watchdog()
        return process.returncode if process.returncode >= 0 else 128 - process.returncode

    def _on_signal(self, number: int, _: object) -> None:
        self.was_interrupted |= number == signal.SIGINT
        if self._early is None:
            sys.exit(128 + number)  # a clean exit leaves the lock's queue at once
        elif self._process is None:
            self._early.append(number)
        elif number not in {signal.SIGINT, signal.SIGQUIT} or not _has_terminal():  # which has sent it to both of us
            if number == signal.SIGTERM:
                self._terminated += map(processes.find, _process_tree([self._process.pid]))
            self._process.send_signal(number)

    def _run_watchdog(self, watched: int) -> None:
        """Runs in a forked process: stops the command if we are killed, since our lock passes on then."""
        for number in FORWARDED:
            signal.signal(number, signal.SIG_IGN)
        with os.fdopen(watched, "rb") as pipe:
            if pid := pipe.read():
                self._stop(int(pid))

    def _kill_watchdog(self) -> None:
        if watchdog := self._watchdog:
            self._watchdog = 0
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                os.kill(watchdog, signal.SIGKILL)
                os.waitpid(watchdog, 0)

    def _stop(self, *pids: int) -> None:
        """Stops these processes and all their descendants: a killed shell leaves its children running."""
        if self._grace_s is None:
            return
        deadline = time.monotonic() + self._grace_s
        tree = _process_tree(list(pids))
        _send(tree, signal.SIGTERM)
        _send(tree, signal.SIGCONT)
        while (tree := _process_tree(tree)) and time.monotonic() < deadline:
            time.sleep(POLL_S)
        _send(tree, signal.SIGKILL)


def _process_tree(pids: list[int]) -> list[int]:
    """Those of them that still run, and their descendants where the system shows them in /proc.

    Parents come before their children: a shell whose child is signalled first would run its next command.
    """
    if processes.find(os.getpid()) is None:
        return _send(pids, 0)
    listed = (processes.find(int(name)) for name in os.listdir("/proc") if name.isdecimal())  # noqa: PTH208
    parents = {process.pid: process.parent for process in listed if process is not None}
    tree = [pid for pid in pids if pid in parents]
    found = set(tree)
    while children := {pid for pid, parent in parents.items() if parent in found} - found:
        found |= children
        tree += children
    return tree


def _send(pids: list[int], number: int) -> list[int]:
    """Sends the signal, and returns the processes that it reached."""
    reached = []
    for pid in pids:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.append(pid)
    return reached


def _has_terminal() -> bool:
    """Whether we run in the foreground of a terminal."""
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:  # noqa: PTH123
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False

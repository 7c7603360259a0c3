# SPDX-License-Identifier: Apache-2.0
"""Runs a replica on a host without systemd: detaches it from the login, restarts it when it fails, and stops it.

The *watcher* is the process that starts and restarts the replica. The two form one process group, whose id is in the
file `pid`. After a reboot, that id may belong to any other program, which `stop` must not kill. So both processes hold
a lock on the file, and the id is used only while the file is locked.
"""

import contextlib
import fcntl
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import IO, Final

from replicas.daemon.process.exits import ExitCode

RESTART_S: Final = 5.0
"""The pause before a failed replica is restarted, as in the systemd unit."""

STOP_S: Final = 90.0
"""The time from SIGTERM to SIGKILL, as with systemd."""

POLL_S: Final = 0.05

LOG_BYTES_MAX: Final = 10_000_000
"""A longer log is rotated at the next start."""


def start(folder: Path) -> None:
    """Forks the watcher, unless one is running. The parent returns at once, and the watcher when it is done."""
    with (folder / "pid").open("a") as pid_file:
        if not _try_lock(pid_file):
            return
        pid_file.truncate(0)  # only now: mode "w" would have erased the pid of a running watcher
        watcher_pid = os.fork()
        if watcher_pid:
            pid_file.write(str(watcher_pid))
            return
        _detach_from_login()
        _watch(folder, pid_file)


def stop(folder: Path) -> None:
    """Stops the watcher and the replica, and waits until they have exited."""
    with (folder / "pid").open() as pid_file:
        for stop_signal in (signal.SIGTERM, signal.SIGKILL):
            if _try_lock(pid_file):
                return
            with contextlib.suppress(ProcessLookupError):
                os.killpg(int((folder / "pid").read_text()), stop_signal)
            deadline = time.monotonic() + STOP_S
            while not _try_lock(pid_file) and time.monotonic() < deadline:
                time.sleep(POLL_S)


def _detach_from_login() -> None:
    """Starts a new session, and replaces the three standard streams: ssh waits until they are closed."""
    os.setsid()
    devnull = os.open(os.devnull, os.O_RDWR)
    for descriptor in range(3):
        os.dup2(devnull, descriptor)


def _watch(folder: Path, pid_file: IO[str]) -> None:
    """Runs the replica, and restarts it after a crash. Any other exit is intended, or needs an operator."""
    while True:
        code = _serve(folder, pid_file)
        was_killed = code < 0
        if not was_killed and code != ExitCode.FAILED:
            return
        time.sleep(RESTART_S)


def _serve(folder: Path, pid_file: IO[str]) -> int:
    """Runs the replica once, and returns its exit code. It inherits the lock on `pid_file`."""
    path = folder / "log"
    if path.exists() and path.stat().st_size > LOG_BYTES_MAX:
        path.replace(folder / "log.1")
    command = [f"{folder}/bin/dthreading-server", "--config", f"{folder}/server.toml"]
    with path.open("ab") as log:
        return subprocess.call(command, stderr=log, pass_fds=[pid_file.fileno()], cwd=folder)  # noqa: S603


def _try_lock(file: IO[str]) -> bool:
    """Takes the lock on the file. Returns False if a watcher or a replica holds it."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


if __name__ == "__main__":
    _, verb, folder = sys.argv
    commands = {"start": start, "stop": stop}
    commands[verb](Path(folder))

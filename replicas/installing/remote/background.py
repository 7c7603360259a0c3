# SPDX-License-Identifier: Apache-2.0
"""Runs a replica on a host without systemd: detaches it from the login, restarts it when it fails, and stops it.

The replica and its watcher are one process group, whose id is in the file `pid`. Both hold that file's lock, so the id
cannot have been reused while the file is locked.
"""

from __future__ import annotations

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
"""As in the unit for systemd."""

STOP_S: Final = 90.0
"""The time from SIGTERM to SIGKILL, as with systemd."""

LOG_BYTES_MAX: Final = 10_000_000
"""A longer log is rotated at the next start."""


def start(folder: Path) -> None:
    """Starts the watcher unless one runs, and returns at once."""
    with (folder / "pid").open("a") as pid:
        if not _lock(pid):
            return
        pid.truncate(0)
        if watcher := os.fork():
            pid.write(str(watcher))
            return
        os.setsid()
        nothing = os.open(os.devnull, os.O_RDWR)
        for descriptor in range(3):  # ssh waits until these are closed
            os.dup2(nothing, descriptor)
        while (code := _serve(folder, pid)) < 0 or code == ExitCode.FAILED:
            time.sleep(RESTART_S)


def stop(folder: Path) -> None:
    """Returns when the replica has exited."""
    with (folder / "pid").open() as pid:
        for number in (signal.SIGTERM, signal.SIGKILL):
            if _lock(pid):
                return
            with contextlib.suppress(ProcessLookupError):
                os.killpg(int((folder / "pid").read_text()), number)
            deadline = time.monotonic() + STOP_S
            while not _lock(pid) and time.monotonic() < deadline:
                time.sleep(0.05)


def _serve(folder: Path, pid: IO[str]) -> int:
    path = folder / "log"
    if path.exists() and path.stat().st_size > LOG_BYTES_MAX:
        path.replace(folder / "log.1")
    command = [f"{folder}/bin/dthreading-server", "--config", f"{folder}/server.toml"]
    with path.open("ab") as log:
        return subprocess.call(command, stderr=log, pass_fds=[pid.fileno()], cwd=folder)  # noqa: S603 - ours


def _lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


if __name__ == "__main__":
    {"start": start, "stop": stop}[sys.argv[1]](Path(sys.argv[2]))

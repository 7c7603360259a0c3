# SPDX-License-Identifier: Apache-2.0
"""Finds and stops a replica whose folder was removed while it ran.

`background.stop` cannot do that, since both its code and the file `pid` were in the folder. So the processes are
recognised by their command lines. This file is sent to the host and run there, so it uses only the standard library.
"""

import contextlib
import os
import signal
import time
from pathlib import Path
from typing import Final

STOP_S: Final = 90.0
"""The time from SIGTERM to SIGKILL, as with systemd."""

POLL_S: Final = 0.05


type FoundProcesses = dict[str, list[int]]
"""Process ids, under the key "processes". They are wrapped, since the caller looks for a JSON object in the output."""


def find(folder: str) -> FoundProcesses:
    """Finds this user's replica that was started from `folder`, and the watcher that restarts it."""
    return {"processes": _pids(folder)}


def stop(folder: str) -> FoundProcesses:
    """Stops the processes that `find` returns. Returns any that survive."""
    for stop_signal in (signal.SIGTERM, signal.SIGKILL):
        for pid in _pids(folder):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, stop_signal)
        deadline = time.monotonic() + STOP_S
        while _pids(folder) and time.monotonic() < deadline:
            time.sleep(POLL_S)
    return find(folder)


def _pids(folder: str) -> list[int]:
    """Returns the ids of this user's processes that run the replica in `folder`, or its watcher."""
    # These must match the launcher in `remote_host.py`, and `RemoteHost._background_command`.
    # /proc/PID/cmdline has a NUL after each argument.
    endings = (
        os.fsencode(f"\0-m\0replicas.cli\0--config\0{folder}/server.toml\0"),
        os.fsencode(f"\0-m\0replicas.installing.remote.background\0start\0{folder}\0"),
    )
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # the process may exit meanwhile
            if process.stat().st_uid == os.geteuid() and (process / "cmdline").read_bytes().endswith(endings):
                pids.append(int(process.name))
    return pids

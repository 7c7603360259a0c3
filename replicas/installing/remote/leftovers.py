# SPDX-License-Identifier: Apache-2.0
"""Finds and stops a replica whose folder was removed while it ran.

`background.stop` cannot do that, since both its code and the file `pid` were in the folder. So the processes are
recognised by their command lines. This file is sent to the host and run there, so it uses only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from pathlib import Path
from typing import Final

STOP_S: Final = 90.0
"""The time from SIGTERM to SIGKILL, as with systemd."""

POLL_S: Final = 0.05


def find(folder: str) -> dict[str, list[int]]:
    """The pids of this user's replica that was started from `folder`, and of the watcher that restarts it.

    They are under the key "processes", since the caller looks for a JSON object in the output.
    """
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
    return {"processes": pids}


def stop(folder: str) -> dict[str, list[int]]:
    """Stops the processes that `find` returns. Returns any that survive, in the same form."""
    for stop_signal in (signal.SIGTERM, signal.SIGKILL):
        for pid in find(folder)["processes"]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, stop_signal)
        deadline = time.monotonic() + STOP_S
        while find(folder)["processes"] and time.monotonic() < deadline:
            time.sleep(POLL_S)
    return find(folder)

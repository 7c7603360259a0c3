# SPDX-License-Identifier: Apache-2.0
"""Finds and stops a replica whose folder was removed while it ran, and with it the file `pid` and all our code.

This file is sent to the host and run there, so it uses only the standard library.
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


def find(folder: str) -> dict[str, list[int]]:
    """As `processes`, the ids of this user's replica that was started from `folder`, and of its watcher."""
    endings = (
        os.fsencode(f"\0-m\0replicas.cli\0--config\0{folder}/server.toml\0"),
        os.fsencode(f"\0-m\0replicas.installing.remote.background\0start\0{folder}\0"),
    )
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if process.stat().st_uid == os.geteuid() and (process / "cmdline").read_bytes().endswith(endings):
                found.append(int(process.name))
    return {"processes": found}


def stop(folder: str) -> dict[str, list[int]]:
    """Ends those processes, and returns the ones that are left."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        for process in find(folder)["processes"]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, number)
        deadline = time.monotonic() + STOP_S
        while find(folder)["processes"] and time.monotonic() < deadline:
            time.sleep(0.05)
    return find(folder)

# SPDX-License-Identifier: Apache-2.0
"""Fake `systemctl --user`, `loginctl` and `journalctl` for a test host. Real systemd would take over the cgroups."""

import configparser
import ctypes
import os
import select
import shlex
import signal
import subprocess
import sys
from pathlib import Path

UNIT, PID, LINGER, JOURNAL = (Path.home() / name for name in ("enabled", "main", "linger", "journal"))
PIDFD_OPEN = 434
"""The number of the system call. Portable builds of Python lack `os.pidfd_open`."""


def ended(timeout_s: float | None) -> bool:
    if not PID.exists():
        return True
    process = ctypes.CDLL(None).syscall(PIDFD_OPEN, int(PID.read_text()), 0)
    return process < 0 or bool(select.select([process], [], [], timeout_s)[0])


match sys.argv[1:]:
    case ["systemctl", "--user", "show", _]:
        print(f"LoadState={'loaded' if UNIT.exists() else 'not-found'}\nJob=")
        print(f"SubState={'dead' if ended(0) else 'running'}")
    case ["systemctl", "--user", "enable", path]:
        UNIT.unlink(missing_ok=True)
        UNIT.symlink_to(path)
    case ["systemctl", "--user", "restart", "--no-block", name] if UNIT.resolve().name == name and ended(0):
        unit = configparser.ConfigParser()
        unit.read(UNIT)
        outputs = {"stdout": subprocess.DEVNULL, "stderr": JOURNAL.open("a"), "stdin": subprocess.DEVNULL}
        main = subprocess.Popen(shlex.split(unit["Service"]["ExecStart"]), start_new_session=True, **outputs)
        PID.write_text(str(main.pid))
    case ["systemctl", "--user", "stop", name] if UNIT.resolve().name == name:
        if not ended(0):
            os.kill(int(PID.read_text()), signal.SIGTERM)
            ended(None)
    case ["systemctl", "--user", "disable", _]:
        UNIT.unlink()
    case ["loginctl", "show-user", _]:
        print(f"Linger={'yes' if LINGER.exists() else 'no'}")
    case ["loginctl", "enable-linger"]:
        LINGER.touch()
    case ["journalctl", *_]:
        print(JOURNAL.read_text())
    case words:
        sys.exit(f"not expected now: {words}")

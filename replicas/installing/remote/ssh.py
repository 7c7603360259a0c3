# SPDX-License-Identifier: Apache-2.0
"""Runs commands on hosts through the user's own `ssh`, with its keys, configuration and known hosts."""

from __future__ import annotations

import contextlib
import shlex
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from replicas.daemon.settings.address import BadOptions
from replicas.installing.steps import Runner, run_locally

__all__ = ["connections"]

OPTIONS: Final = (
    # Several hosts are asked at once, so none may ask for a password.
    "BatchMode=yes",
    # A host that is gone is given up, also in the middle of a command.
    "ConnectTimeout=20",
    "ServerAliveInterval=10",
    # All commands for a host share one login: firewalls count those.
    "ControlMaster=auto",
    "ControlPersist=60",
)


@contextlib.contextmanager
def connections() -> Iterator[Callable[[Sequence[str]], Runner]]:
    """Yields a function that makes a `Runner` from the arguments of `ssh`. All logins end with the block."""
    if shutil.which("ssh") is None:
        raise BadOptions("there is no `ssh` on this machine: install OpenSSH's client")
    logins: list[Path] = []

    def connect(words: Sequence[str]) -> Runner:
        logins.append(Path(folder, str(len(logins))))
        ssh = ["ssh", "-T", "-S", str(logins[-1]), *(f"-o{option}" for option in OPTIONS), *words]
        return lambda command, stdin: run_locally([*ssh, shlex.join(command)], stdin)

    # Not in TMPDIR, which on macOS is too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="dthreading-", dir="/tmp") as folder:
        try:
            yield connect
        finally:
            for login in filter(Path.exists, logins):
                run_locally(["ssh", "-F", "none", "-S", str(login), "-O", "exit", "host"], b"")

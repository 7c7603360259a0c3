# SPDX-License-Identifier: Apache-2.0
"""Hosts behind the user's own `ssh`, with his keys, his configuration and the hosts that he knows."""

from __future__ import annotations

import contextlib
import shlex
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from replicas.daemon.settings.address import BadOptions
from replicas.installing.steps import Host, this_host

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
def connections() -> Iterator[Callable[[Sequence[str]], Host]]:
    """What makes a `Host` of the words that are typed after `ssh`. All logins end with the block."""
    if shutil.which("ssh") is None:
        raise BadOptions("there is no `ssh` on this machine: install OpenSSH's client")
    logins: list[Path] = []

    def connect(words: Sequence[str]) -> Host:
        logins.append(Path(folder, str(len(logins))))
        ssh = ["ssh", "-T", "-S", str(logins[-1]), *(f"-o{option}" for option in OPTIONS), *words]
        return lambda command, given: this_host([*ssh, shlex.join(command)], given)

    # Not in TMPDIR, which on macOS is too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="dthreading-", dir="/tmp") as folder:
        try:
            yield connect
        finally:
            for login in filter(Path.exists, logins):
                this_host(["ssh", "-F", "none", "-S", str(login), "-O", "exit", "host"], b"")

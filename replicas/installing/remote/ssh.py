# SPDX-License-Identifier: Apache-2.0
"""Runs commands on hosts through the user's own `ssh`, with its keys, configuration and known hosts."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from replicas.daemon.settings.address import BadOptions
from replicas.installing.steps import Runner, run_locally

__all__ = ["LOGIN_FAILED", "connections"]

OPTIONS: Final = (
    # Several hosts are asked at once, so none may ask for a password.
    "BatchMode=yes",
    # A host that is gone is given up, also in the middle of a command.
    "ConnectTimeout=20",
    "ServerAliveInterval=10",
    # All commands for a host share one login: firewalls count those.
    "ControlMaster=auto",
    "ControlPersist=60",
    # What the user's configuration adds to an interactive login would conflict with our commands.
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "PermitLocalCommand=no",
)

LOGIN_FAILED: Final = 255
"""The exit code of `ssh` itself, and of any login that has not run the command."""

# The login shell may print before and after a command, so markers enclose both of its outputs.
_FRAMED: Final = "printf '\036out<'; printf '\036err<' >&2; ({}); printf '\036out>%s;' $?; printf '\036err>' >&2"
_OUTPUT: Final = re.compile(rb"\x1eout<(?:\x1eerr<)?(.*)\x1eout>(\d+);", re.DOTALL)
_ERRORS: Final = re.compile(rb"\x1eerr<(.*)\x1eerr>", re.DOTALL)
_MARKER: Final = re.compile(rb"\x1e(?:out|err)(?:<|>(?:\d+;)?)")

_SPECIAL: Final = re.compile(rb"[^ -~]|['\\!]")
"""The bytes that sh, fish and tcsh do not all take literally between single quotes."""


@contextlib.contextmanager
def connections() -> Iterator[Callable[[Sequence[str]], Runner]]:
    """Yields a function that makes a `Runner` from the arguments of `ssh`. All logins end with the block."""
    if shutil.which("ssh") is None:
        raise BadOptions("there is no `ssh` on this machine: install OpenSSH's client")
    logins: list[Path] = []

    def connect(words: Sequence[str]) -> Runner:
        logins.append(Path(folder, str(len(logins))))
        ssh = ["ssh", "-T", "-S", str(logins[-1]), *(f"-o{option}" for option in OPTIONS), *words]
        return lambda command, stdin: _unframed(run_locally([*ssh, _login_command(command)], stdin))

    # Not in TMPDIR, which on macOS is too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="dthreading-", dir="/tmp") as folder:
        try:
            yield connect
        finally:
            for login in filter(Path.exists, logins):
                run_locally(["ssh", "-F", "none", "-S", str(login), "-O", "exit", "host"], b"")


def _login_command(command: Sequence[str]) -> str:
    """A line that makes any login shell run `command` through `sh`, between markers."""
    script = os.fsencode(_FRAMED.format(shlex.join(command)))
    escaped = _SPECIAL.sub(lambda found: b"\\0%03o" % ord(found[0]), script).decode()
    return f"""sh -c 'eval "$(printf %b "$1")"' sh '{escaped}'"""


def _unframed(done: subprocess.CompletedProcess[bytes]) -> subprocess.CompletedProcess[bytes]:
    """The command's own exit code and outputs; if it has not run to its end, all that the login has printed."""
    output, errors = _OUTPUT.search(done.stdout), _ERRORS.search(done.stderr)
    if output is None:
        text = _MARKER.sub(b"", done.stdout + b"\n" + done.stderr).strip()
        text = text or b"the login ends with code %d without running the command" % done.returncode
        return subprocess.CompletedProcess(done.args, LOGIN_FAILED, b"", text)
    return subprocess.CompletedProcess(done.args, int(output[2]), output[1], errors[1] if errors else b"")

# SPDX-License-Identifier: Apache-2.0
"""Runs commands and Python functions on a host, through the user's own `ssh`, with its keys and configuration.

`connections` makes a `Runner` for each host, which shares one login among all commands. The user's login shell may be
of any kind, and may print texts of its own. So each command runs under `sh`, between markers that set its output apart.
`RemoteShell` uses a runner to run a command or a function, and decodes what that prints.
"""

import contextlib
import functools
import inspect
import json
import os
import re
import shlex
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.hosts_file import HostEntry
from replicas.installing.systemd_service import Runner, StepFailed, run_locally

# --- logging in

OPTIONS: Final = (
    # Several hosts are contacted at once, so none may prompt for a password.
    "BatchMode=yes",
    # Time out if a host stops answering, even in the middle of a command.
    "ConnectTimeout=20",
    "ServerAliveInterval=10",
    # All commands for a host share one login: firewalls may limit the rate of new connections.
    "ControlMaster=auto",
    "ControlPersist=60",
    # The user's settings for an interactive login would conflict with our commands.
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
    "PermitLocalCommand=no",
)

LOGIN_FAILED: Final = 255
"""The exit code of `ssh` itself, and of any login that has not run the command."""

# The login shell may print before and after a command, so markers enclose both of its outputs:
#     stdout:  RS "out<" text RS "out>" exit code ";"
#     stderr:  RS "err<" text RS "err>"
# RS is the ASCII record separator, \036 or \x1e. If the login merges the streams, "err<" follows "out<" on stdout.
_FRAMED: Final = "printf '\036out<'; printf '\036err<' >&2; ({}); printf '\036out>%s;' $?; printf '\036err>' >&2"
_OUTPUT: Final = re.compile(rb"\x1eout<(?:\x1eerr<)?(?P<text>.*)\x1eout>(?P<code>\d+);", re.DOTALL)
_ERRORS: Final = re.compile(rb"\x1eerr<(?P<text>.*)\x1eerr>", re.DOTALL)
_MARKER: Final = re.compile(rb"\x1e(?:out|err)(?:<|>(?:\d+;)?)")

_SPECIAL: Final = re.compile(rb"[^ -~]|['\\!]")
"""The bytes that sh, fish and tcsh do not all take literally between single quotes."""


@contextlib.contextmanager
def connections() -> Iterator[Callable[[Sequence[str]], Runner]]:
    """Yields a function that makes a `Runner` from the arguments of `ssh`. All logins end with the block.

    That function is not thread-safe, but the runners may be used from any thread.

    Raises:
        BadOptions: `ssh` is not installed.

    """
    if shutil.which("ssh") is None:
        raise BadOptions("there is no `ssh` on this machine: install OpenSSH's client")
    control_sockets: list[Path] = []

    def connect(folder: str, words: Sequence[str]) -> Runner:
        control_socket = Path(folder, str(len(control_sockets)))
        control_sockets.append(control_socket)
        ssh = ["ssh", "-T", "-S", str(control_socket), *(f"-o{option}" for option in OPTIONS), *words]
        return lambda command, stdin: _unframed(run_locally([*ssh, _login_command(command)], stdin))

    # Not in TMPDIR, which on macOS is too long for the path of a socket.
    with tempfile.TemporaryDirectory(prefix="dthreading-", dir="/tmp") as folder:
        try:
            yield functools.partial(connect, folder)
        finally:
            for control_socket in filter(Path.exists, control_sockets):
                # The socket selects the login to end. `ssh` requires a host name, but ignores it.
                run_locally(["ssh", "-F", "none", "-S", str(control_socket), "-O", "exit", "host"], stdin=b"")


def _login_command(command: Sequence[str]) -> str:
    """A line that makes any login shell run `command` through `sh`, between markers."""
    script = os.fsencode(_FRAMED.format(shlex.join(command)))
    # Special bytes travel as octal escapes, which `printf %b` decodes.
    escaped = _SPECIAL.sub(lambda match: b"\\0%03o" % ord(match.group()), script).decode()
    return f"""sh -c 'eval "$(printf %b "$1")"' sh '{escaped}'"""


def _unframed(result: subprocess.CompletedProcess[bytes]) -> subprocess.CompletedProcess[bytes]:
    """Extracts the command's own exit code and outputs from between the markers.

    If the command has not run to its end, the code is LOGIN_FAILED, and stderr has all that the login has printed.
    """
    output = _OUTPUT.search(result.stdout)
    errors = _ERRORS.search(result.stderr)
    if output is None:
        text = _MARKER.sub(b"", result.stdout + b"\n" + result.stderr).strip()
        if not text:
            text = b"the login ends with code %d without running the command" % result.returncode
        return subprocess.CompletedProcess(result.args, LOGIN_FAILED, b"", text)
    stderr = errors["text"] if errors else b""
    return subprocess.CompletedProcess(result.args, int(output["code"]), output["text"], stderr)


# --- commands and functions on one host

PYTHONS: Final = (f"python{sysconfig.get_python_version()}", "python3", "python3.15")
"""The interpreters to try. Our own version comes first, since our libraries fit it."""

_NO_PYTHON: Final = 99
"""The exit code of `_RUN_PYTHON` if it finds no interpreter."""

_CHECK_VERSION: Final = "import sys; sys.exit(sys.version_info < (3, 15))"

# Runs standard input with the first of its arguments that is Python 3.15 or later.
_RUN_PYTHON: Final = f'for p; do "$p" -c "{_CHECK_VERSION}" 2>/dev/null && exec "$p" -I -; done; exit {_NO_PYTHON}'


class CommandResult(NamedTuple):
    """The result of a command on a host."""

    code: int
    output: str
    errors: str = ""

    @property
    def text(self) -> str:
        """Both outputs, for a message."""
        return f"{self.output}\n{self.errors}".strip()


def json_in(output: str) -> dict[str, Any] | None:
    """Returns the JSON object in a command's output, or None. A script that wraps Python may print around it."""
    opening = re.search(r'^\{\s*"', output, re.MULTILINE)
    if opening is None:
        return None
    try:
        value, _end = json.JSONDecoder().raw_decode(output, opening.start())
    except ValueError:
        return None
    return dict(value)


class RemoteShell:
    """Runs commands and functions on the host of `entry`, through `runner`."""

    def __init__(self, entry: HostEntry, runner: Runner) -> None:
        self._python = entry.python
        self._ssh = entry.ssh
        self._runner = runner

    def run(self, *command: str, stdin: bytes = b"") -> CommandResult:
        """Runs a command, whatever its exit code."""
        result = self._runner(command, stdin)
        output = result.stdout.decode(errors="replace").strip()
        errors = result.stderr.decode(errors="replace").strip()
        return CommandResult(result.returncode, output, errors)

    def call[Result: Mapping[str, object]](self, function: Callable[..., Result], *arguments: object) -> Result:
        """Runs a top-level function on the host, and returns its result, a dict that travels as JSON.

        The host may have none of our code yet, so the source of the function's module is sent along. That module
        may import only the standard library. The arguments are sent as their `repr`, so they must be literals.

        Raises:
            StepFailed: the login has failed, the host has no suitable Python, or the function has raised.

        """
        # The empty `print` ends any line that a wrapper script has begun, so that `json_in` finds the result.
        call = f"import json; print(); print(json.dumps({function.__name__}(*{arguments!a})))"
        pythons = (self._python,) if self._python else PYTHONS
        stdin = Path(inspect.getfile(function)).read_bytes() + call.encode()
        reply = self.run("sh", "-c", _RUN_PYTHON, "sh", *pythons, stdin=stdin)
        if reply.code == _NO_PYTHON:
            raise StepFailed(
                f"it has no {self._python or 'Python'} of 3.15 or later: install one, or set `python` in the hosts file"
            )
        result = json_in(reply.output)
        if reply.code == 0 and result is not None:
            return cast("Result", result)
        reason = f"exit code {reply.code}"
        if reply.text:
            reason = reply.text.splitlines()[-1]
        outcome = "fails" if reply.code == LOGIN_FAILED else "cannot inspect the host"
        raise StepFailed(f"`ssh {shlex.join(self._ssh)}` {outcome}: {reason}")

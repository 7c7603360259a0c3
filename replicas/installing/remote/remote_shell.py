# SPDX-License-Identifier: Apache-2.0
"""Runs commands and Python functions on one host, and decodes what they print."""

import inspect
import json
import re
import shlex
import sysconfig
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple, cast

from replicas.installing.remote.plan import HostEntry
from replicas.installing.remote.ssh import LOGIN_FAILED
from replicas.installing.steps import Runner, StepFailed

__all__ = ["CommandResult", "RemoteShell", "json_in"]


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
    """The login to the host of `entry`, over `runner`."""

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
            raise StepFailed(f"it has no {self._python or 'Python'} of 3.15 or later: install one, or name `python`")
        result = json_in(reply.output)
        if reply.code == 0 and result is not None:
            return cast("Result", result)
        reason = f"exit code {reply.code}"
        if reply.text:
            reason = reply.text.splitlines()[-1]
        outcome = "fails" if reply.code == LOGIN_FAILED else "cannot inspect the host"
        raise StepFailed(f"`ssh {shlex.join(self._ssh)}` {outcome}: {reason}")

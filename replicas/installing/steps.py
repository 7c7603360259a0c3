# SPDX-License-Identifier: Apache-2.0
"""Changes to a host as a list of commands, which can be shown first, and run locally or over ssh."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

__all__ = ["InstallStep", "Runner", "StepFailed", "output_of", "perform", "run_locally", "write"]


# `install` gets a regular file: not every implementation reads /dev/stdin, and not every login may open that.
_WRITE: Final = (
    'test -d "${2%/*}" || install -d "${2%/*}" || exit; (umask 077; tail -c +1 > "$2.new")'
    ' && install -m "$1" "$2.new" "$2" && rm "$2.new"'
)


class InstallStep(NamedTuple):
    """One command."""

    what: str
    """A description, in the imperative."""
    command: tuple[str, ...]
    stdin: bytes = b""
    """Never shown: it may be the secret."""

    def __str__(self) -> str:
        return f"{self.what}\n    {shlex.join(self.command)}"


def write(what: str, path: str, mode: str, text: bytes) -> InstallStep:
    """The step that writes a file, and makes its parent folders."""
    return InstallStep(f"write {what}", ("sh", "-c", _WRITE, "sh", mode, path), text)


Runner: TypeAlias = Callable[[Sequence[str], bytes], "subprocess.CompletedProcess[bytes]"]
"""Runs a command on some host with the given standard input, and collects its two outputs separately."""


class StepFailed(Exception):
    """The text names the command, and has its output."""


def run_locally(command: Sequence[str], stdin: bytes) -> subprocess.CompletedProcess[bytes]:
    """The `Runner` for this machine."""
    return subprocess.run(command, input=stdin, capture_output=True, check=False)  # noqa: S603


def output_of(done: subprocess.CompletedProcess[bytes]) -> str:
    """Both outputs of a command that has failed, for a message."""
    return "\n".join(
        filter(None, (text.decode(errors="replace").strip() for text in (done.stdout, done.stderr) if text))
    )


def perform(steps: Iterable[InstallStep], runner: Runner) -> None:
    """Runs the steps in order, and stops at the first that fails.

    Raises:
        StepFailed: the steps before it are done.

    """
    for step in steps:
        try:
            done = runner(step.command, step.stdin)
        except OSError as error:
            raise StepFailed(f"{step.command[0]} cannot be run: {error.strerror}") from None
        if done.returncode:
            raise StepFailed(f"`{shlex.join(step.command)}` has failed: {output_of(done)}")

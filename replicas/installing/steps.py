# SPDX-License-Identifier: Apache-2.0
"""Changes to a host as a list of commands, which can be shown first, and run locally or over ssh."""

import shlex
import subprocess
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

__all__ = ["InstallStep", "Runner", "StepFailed", "output_of", "perform", "run_locally", "write"]


# Writes the $1 bytes of standard input to the path $3 with the mode $2, by way of files that only their owner can read.
# `tail -c +1` copies the whole input. `install` cannot take /dev/stdin instead: not every implementation reads from it,
# and not every login may open it. A cut link looks like the end of the input, so `tail` then looks for the last byte.
_WRITE: Final = (
    'test -d "${3%/*}" || install -d "${3%/*}" || exit; umask 077; input="$3.input.new" new="$3.new";'
    ' trap \'rm -f "$input" "$new"\' EXIT; tail -c +1 > "$input" && tail -c "+$1" "$input" > "$new" || exit;'
    ' test "$1" = 0 || test -s "$new" || { echo "the input is incomplete" >&2; exit 1; };'
    ' install -m "$2" "$input" "$new" && sync "$new" && mv -f "$new" "$3"'
)


class InstallStep(NamedTuple):
    """One command that changes a host."""

    what: str
    """A description, in the imperative."""
    command: tuple[str, ...]
    stdin: bytes = b""
    """The command's standard input. It is never shown, since it may be the group's secret."""

    def __str__(self) -> str:
        return f"{self.what}\n    {shlex.join(self.command)}"


def write(what: str, path: str, mode: str, text: bytes) -> InstallStep:
    """Returns the step that writes a file with the octal `mode`, whole or not at all, and makes its parent folders.

    `what` names the file in the description of the step.
    """
    return InstallStep(f"write {what}", ("sh", "-c", _WRITE, "sh", str(len(text)), mode, path), text)


type Runner = Callable[[Sequence[str], bytes], "subprocess.CompletedProcess[bytes]"]
"""Runs a command on some host with the given standard input, and collects its two outputs separately."""


class StepFailed(Exception):
    """A command on a host has failed. The message says which, and includes its output."""


def run_locally(command: Sequence[str], stdin: bytes) -> subprocess.CompletedProcess[bytes]:
    """The `Runner` for this machine."""
    return subprocess.run(command, input=stdin, capture_output=True, check=False)  # noqa: S603


def output_of(result: subprocess.CompletedProcess[bytes]) -> str:
    """Both outputs of a command that has failed, for a message."""
    texts = [output.decode(errors="replace").strip() for output in (result.stdout, result.stderr) if output]
    return "\n".join(text for text in texts if text)


def perform(steps: Iterable[InstallStep], runner: Runner) -> None:
    """Runs the steps in order, and stops at the first that fails.

    Raises:
        StepFailed: a step has failed. The earlier steps are not undone.

    """
    for step in steps:
        try:
            result = runner(step.command, step.stdin)
        except OSError as error:
            raise StepFailed(f"{step.command[0]} cannot be run: {error.strerror}") from None
        if result.returncode:
            raise StepFailed(f"`{shlex.join(step.command)}` has failed: {output_of(result)}")

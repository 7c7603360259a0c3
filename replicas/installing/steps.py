# SPDX-License-Identifier: Apache-2.0
"""A change of a host as a row of commands, which can be shown before they are run, and run wherever a shell is."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeAlias

__all__ = ["Host", "Step", "StepFailed", "perform", "this_host", "write"]


class Step(NamedTuple):
    """One command."""

    what: str
    """For people, in the imperative."""
    command: tuple[str, ...]
    given: bytes = b""
    """Its standard input, which is never shown: it may be the secret."""

    def __str__(self) -> str:
        return f"{self.what}\n    {shlex.join(self.command)}"


def write(what: str, path: str, mode: str, text: bytes) -> Step:
    """The step that makes a file, and the folders above it."""
    return Step(f"write {what}", ("install", "-D", "-m", mode, "/dev/stdin", path), text)


Host: TypeAlias = Callable[[Sequence[str], bytes], "subprocess.CompletedProcess[bytes]"]
"""Runs a command there, with that standard input, and collects both outputs as `stdout`."""


class StepFailed(Exception):
    """The text says which, and what its command has said."""


def this_host(command: Sequence[str], given: bytes) -> subprocess.CompletedProcess[bytes]:
    """The `Host` that we run on."""
    return subprocess.run(command, input=given, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)  # noqa: S603


def perform(steps: Iterable[Step], host: Host) -> None:
    """One after the other, until one fails.

    Raises:
        StepFailed: those before it are done.

    """
    for step in steps:
        try:
            done = host(step.command, step.given)
        except OSError as error:
            raise StepFailed(f"{step.command[0]} cannot be run: {error.strerror}") from None
        if done.returncode:
            said = done.stdout.decode(errors="replace").strip()
            raise StepFailed(f"`{shlex.join(step.command)}` has failed: {said}")

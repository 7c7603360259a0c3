# SPDX-License-Identifier: Apache-2.0
"""Defines the exit codes, exceptions and types that all subcommands use.

A subcommand ends early by raising one of these exceptions. `cli.main` prints its text, and exits with its code.
"""

import argparse
import os
from typing import Final

from dthreading._system.advice import escape_controls

# Exit codes.
FAILED: Final = 1
REFUSED: Final = 2
INTERRUPTED: Final = 130
"""The status that a shell reports for a command that SIGINT has ended."""
SIGNAL_STATUS_BASE: Final = 128
"""A shell adds this to the number of the signal that has ended a command."""


class CommandFailed(Exception):
    """Exit code 1: no replica answered, or the result cannot be written.

    A command that has already printed the reason raises this without a message.
    """


class CannotWrite(CommandFailed):
    """The command cannot write its output file."""

    def __init__(self, path: str | os.PathLike[str], error: OSError) -> None:
        super().__init__(f"{path} cannot be written: {error.strerror or error}")


class SupervisionFailed(CommandFailed):
    """`dthreading lock` has met an error while the user's command was running. It has an exit code of its own."""

    def __init__(self, error: Exception) -> None:
        super().__init__(f"the command can no longer be supervised: {error!r}")


class CommandRefused(ValueError):
    """Exit code 2, as for any ValueError: nothing was changed. The text may quote clients, so it is escaped."""

    def __init__(self, why: str) -> None:
        super().__init__(escape_controls(why))


type Subcommands = argparse._SubParsersAction[argparse.ArgumentParser]  # noqa: SLF001 - see below
"""The result of `add_subparsers`, with which each subcommand registers its parser. argparse has no public name for it.
"""

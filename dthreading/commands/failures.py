# SPDX-License-Identifier: Apache-2.0
"""The exceptions that end a command early. `cli.main` prints their text and exits with their code."""

from __future__ import annotations

from dthreading.commands.printing import escaped

__all__ = ["CommandFailed", "CommandRefused"]


class CommandFailed(Exception):
    """Exit code 1: no replica answered, or the result cannot be written. Without a text if the reason was printed."""


class CommandRefused(ValueError):
    """Exit code 2, as for any ValueError: nothing was changed. The text may quote clients, so it is escaped."""

    def __init__(self, why: str) -> None:
        super().__init__(escaped(why))

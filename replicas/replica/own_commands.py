# SPDX-License-Identifier: Apache-2.0
"""How the parts of a replica that serve operators put commands into the log, and take them back."""

from typing import NamedTuple, Protocol

from replicas.machine.log_commands import Logged

__all__ = ["OwnCommands"]


class _TakesCommands(Protocol):
    def __call__(self, *commands: Logged) -> None: ...


class OwnCommands(NamedTuple):
    """The two ways in which such a part reaches its `Replica`."""

    submit: _TakesCommands
    """Sends commands to the log, and again to each new leader until they are applied."""
    cancel: _TakesCommands
    """Stops sending them again."""

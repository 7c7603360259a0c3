# SPDX-License-Identifier: Apache-2.0
"""The latest time at which leaders may have acknowledged a session's keepalives, as derived from the log."""

from collections.abc import Iterable
from typing import Any

from replicas.machine import log_commands
lazy from replicas.machine.core import Effects

__all__ = ["BallotsInForce"]


class BallotsInForce:
    """The ballots in force so far."""

    def __init__(self) -> None:
        self.silent_us: dict[int, int] = {}
        """For each session, the end of the last ballot in force during which it was heard from."""
        self._heard: set[int] = set()
        self._is_told = False
        self._began_anew = False

    def begins(self) -> None:
        """Record that a replica started or installed a snapshot, so it cannot know whom this leader heard from."""
        self._began_anew = True

    def leads(self, sessions: Iterable[int], now_us: int) -> None:
        """Record that a new ballot is in force."""
        ending = self._heard if self._is_told and not self._began_anew else sessions
        self.silent_us.update(dict.fromkeys(ending, now_us))
        self._heard, self._is_told, self._began_anew = set(), False, False

    def applied(self, command: Any, effects: Effects) -> None:
        """Record an applied command."""
        self._heard.update(session for session, _ in effects.opened)
        self._heard.update(effects.resumed)
        if type(command) is log_commands.Hears:
            self._is_told = True
            self._heard.update(command.sessions)

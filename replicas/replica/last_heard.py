# SPDX-License-Identifier: Apache-2.0
"""The latest time at which each session's lease can have been renewed, by this replica's clock. Every replica knows it.

A leader has a session in the log (`Hears`, or the `Open` or `Resume` that came in its reign) before it acknowledges the
first keepalive of it. So whoever applies the LEADS of the next one knows whom the last leader may have acknowledged
until then: those alone have a full term from there on, and all others keep the deadline that they had.
"""

from __future__ import annotations

from replicas.machine.core import Effects, Machine

__all__ = ["LastHeard"]


class LastHeard:
    """What one replica knows of all sessions, whether it leads or follows. In memory: after a start, or a snapshot that
    was fetched, it takes everybody for one who was heard of.
    """

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self._ballot = machine.ballot_in_force
        self.heard: set[int] = set(machine.sessions)
        """Whose keepalives the leader in force may acknowledge."""
        self._leader_logs = False
        """Whether that leader has said that it tells; those of version 0.1.0 acknowledge without a word in the log."""
        self._since_ms: dict[int, int] = {}
        self._undated: set[int] = set()
        """Their time begins with the next look at the clock: the last one may be older than what was heard since."""

    def tick(self, now_ms: int) -> None:
        """It is so late."""
        if self._undated:
            self._since_ms.update(dict.fromkeys(self._undated, now_ms))
            self._undated.clear()

    def since_ms(self, session: int, now_ms: int) -> int:
        """From when its lease counts under a leader that begins now."""
        return now_ms if session in self._undated else self._since_ms.get(session, now_ms)

    def applied(self, effects: Effects) -> None:
        """An entry was applied."""
        sessions = self._machine.sessions
        if self._machine.ballot_in_force != self._ballot:
            self._ballot = self._machine.ballot_in_force
            self._undated.update(self.heard if self._leader_logs else sessions)
            self.heard, self._leader_logs = set(), False
        self.heard.update(session for session, _ in effects.opened)
        self.heard.update(effects.resumed)
        if effects.heard is not None:
            self._leader_logs = True
            self.heard.update(session for session in effects.heard if session in sessions)
        for session in effects.ended:
            self.heard.discard(session)
            self._undated.discard(session)
            self._since_ms.pop(session, None)

# SPDX-License-Identifier: Apache-2.0
"""Ends the sessions that a process had before it called exec(), on whatever machine it runs.

A session's nonce identifies its process, and the program that the process was running. So nonces show that an exec()
lies between two sessions, but not which came first, and the earlier program's `Open` may reach the log later. If both
connected to this replica, the order of their connections decides: a client sends nothing before it is accepted.
"""

from collections.abc import Callable
from typing import NamedTuple

from dthreading._system.nonces import program_in
from replicas.machine.sessions import Session, Sessions

__all__ = ["ExecSessions"]


class _Arrival(NamedTuple):
    """The binding of a session to a connection of this replica. Connections are numbered in the order of arrival."""

    session: int
    epoch: int
    connection: int
    program: bytes

    def is_latest(self, sessions: Sessions) -> bool:
        """Whether the session lives, and has not reconnected since."""
        return self.session in sessions and sessions[self.session].epoch == self.epoch


class ExecSessions:
    """The sessions that have come to this replica, by process."""

    def __init__(self) -> None:
        self._arrivals: dict[tuple[str, bytes], list[_Arrival]] = {}
        """The arrivals by (namespace, process)."""

    def on_bound(
        self, sessions: Sessions, session: Session, connection: int, is_connected: Callable[[int], bool]
    ) -> list[int]:
        """Records that a session was bound to a connection. Returns the sessions that exec() has left behind.

        Those belong to earlier programs of the same process. A session is returned only if all its messages have
        arrived: its last connection was to this replica, and has ended according to `is_connected(session_id)`.
        """
        origin = program_in(session.nonce)
        if origin is None:
            return []  # the nonce does not identify a program
        if len(self._arrivals) > 2 * len(sessions):  # rarely enough that it takes constant time on average
            self._forget_ended(sessions)
        key = session.namespace, origin.process  # a grant for one namespace ends no session in another
        others = [other for other in self._arrivals.get(key, ()) if other.is_latest(sessions)]
        self._arrivals[key] = [*others, _Arrival(session.id, session.epoch, connection, origin.program)]
        earlier = [other for other in others if other.program != origin.program and other.connection < connection]
        return [other.session for other in earlier if not is_connected(other.session)]

    def _forget_ended(self, sessions: Sessions) -> None:
        for key, arrivals in list(self._arrivals.items()):
            if not any(arrival.session in sessions for arrival in arrivals):
                del self._arrivals[key]

# SPDX-License-Identifier: Apache-2.0
"""Ends the sessions that a process had before it called exec(), on whatever machine it runs.

The nonces show that two sessions belong to one process and to different programs, but not which came first: the `Open`
of the first may be late. The connections do, where both came to this replica, since a client sends nothing before its
connection is accepted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from dthreading._system.nonces import program_in
from replicas.machine.sessions import Session, Sessions

__all__ = ["ExecSessions"]


class _Arrival(NamedTuple):
    session: int
    epoch: int
    connection: int
    program: bytes


class ExecSessions:
    """The sessions that have come to this replica, by process."""

    def __init__(self) -> None:
        self._came: dict[tuple[str, bytes], list[_Arrival]] = {}

    def on_bound(
        self, sessions: Sessions, session: Session, connection: int, is_here: Callable[[int], bool]
    ) -> list[int]:
        """The session was bound to that connection. Returns the sessions of its process's earlier programs whose
        messages have all arrived: their last connections were to this replica, and have ended.
        """
        known = program_in(session.nonce)
        if known is None:
            return []
        if len(self._came) > 2 * len(sessions):
            self._came = {key: all_ for key, all_ in self._came.items() if any(one.session in sessions for one in all_)}
        key = session.namespace, known.process  # a grant for one namespace ends no session in another
        others = [
            other
            for other in self._came.get(key, ())
            if other.session in sessions and sessions[other.session].epoch == other.epoch
        ]
        self._came[key] = [*others, _Arrival(session.id, session.epoch, connection, known.program)]
        return [
            other.session
            for other in others
            if other.program != known.program and other.connection < connection and not is_here(other.session)
        ]

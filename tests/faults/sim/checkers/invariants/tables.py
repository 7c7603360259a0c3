# SPDX-License-Identifier: Apache-2.0
"""Checks that one replica's tables are consistent: clients and connections, sessions and leases, and identities.

As in consensus/invariants.py, they are checked between any two loop iterations.
"""

from collections.abc import Mapping
from typing import Any

from dthreading.wire.messages import Ended
from replicas.paxos.consensus import Role
lazy from replicas.replica.core import Replica
lazy from replicas.replica.leases.leader_tasks import LeaderTasks

__all__ = ["TableChecker"]


class TableChecker:
    """Checks a running replica's tables of its clients and, while it leads, of all sessions."""

    def __init__(self, core: Replica) -> None:
        self._core = core
        self._bound: dict[int, int] = {}
        """The connection of each session in the previous iteration."""
        self._expiring: dict[int, int] = {}
        """The epoch of each session when an Expire was proposed for it."""
        self._met: set[int] = set()
        """The peers that it was told of as a learner."""
        self._links: frozenset[int] | None = None

    def are_sound(
        self, to_clients: list[tuple[int, Any]], connections: Mapping[int, object], links: dict[int, str] | None = None
    ) -> None:
        """Check the tables after an iteration, given its messages to clients, open connections and new links."""
        core, hosting = self._core, self._core.clients
        sessions = core.machine.sessions
        assert hosting._links.keys() <= connections.keys(), f"{hosting._links.keys() - connections.keys()} are gone"
        for nonce, connection in hosting._connection_of_nonce.items():
            assert connection in hosting._links, f"{nonce!r} is opened for connection {connection}, which is gone"
        for session, connection in hosting._connection_of_session.items():
            link = hosting._links.get(connection)
            assert link is not None, f"session {session} is at connection {connection}, which is gone"
            assert link.session == session, f"connection {connection} is that of {link.session}, not of {session}"
            assert session in sessions, f"session {session} has ended, and is connected"
        for connection, link in hosting._links.items():
            if link.session is not None and link.session in sessions:
                assert link.session in hosting._connection_of_session, f"nobody speaks to session {link.session}"
        self._check_ended_sessions(to_clients)
        if links is not None:
            self._links = frozenset(links)
        self._check_known_peers()
        self._bound = dict(hosting._connection_of_session)
        # A leader that has just handed over notices only in its next iteration.
        if core._context.leadership is None or not core.paxos.leads:
            self._expiring.clear()
        else:
            self._leadership_is_sound(core._context.leadership)

    def _check_ended_sessions(self, to_clients: list[tuple[int, Any]]) -> None:
        core = self._core
        to_clients = to_clients + core._context.output.to_clients  # the output of a snapshot that was just installed
        for session, connection in self._bound.items():
            if session not in core.machine.sessions and connection in core.clients._links:
                told = any(type(said) is Ended and said.session == session for _, said in to_clients)
                assert told, f"session {session} has ended, and its client at {connection} is not told"

    def _check_known_peers(self) -> None:
        core, paxos, roster = self._core, self._core.paxos, self._core.machine.roster
        learns = paxos.role is Role.LEARNER
        if core._epoch == paxos.configuration.epoch:  # otherwise it notices in its next iteration
            assert core._context.is_learner == learns, f"to its clients it is a {'member' if learns else 'learner'}"
        self._met = self._met | core.known_peers._introduced.keys() if learns else set()
        if not core.known_peers.is_outdated(core.machine) and not core.applier.chosen:
            own = paxos.replica
            others = self._met | roster.members.keys() | roster.learners.keys()
            forgotten = {replica for replica in others if not roster.has_left(replica)} - {own, *paxos.guides}
            assert not (forgotten and learns), f"it never asks {forgotten}, of whom it knows"
            others = roster.members.keys() | roster.learners.keys() | core.known_peers._introduced.keys()
            unlinked = others - {own} - (others if self._links is None else self._links)
            assert not unlinked, f"it has no link with {unlinked}, of whom it knows"

    def _leadership_is_sound(self, leadership: LeaderTasks) -> None:
        core, machine = self._core, self._core.machine
        assert core.paxos.ready, "it serves, and its LEADS is not chosen"
        assert leadership._machine is machine, "it serves from another state"
        assert leadership._ballot == core.paxos.ballot == machine.ballot_in_force, "it serves under another ballot"
        leases = leadership._sessions
        assert leases._heaped.keys() == leases._deadlines.keys()
        for session, known in machine.sessions.items():
            deadline = leases._deadlines.get(session)
            assert deadline is not None or session in leadership._expiring, f"session {session} lives for ever"
            if deadline is not None:
                left_ms = deadline + leases._slept_ms - core._context.now_ms
                assert left_ms <= known.ttl_ms, f"session {session} has {left_ms} ms of a lease of {known.ttl_ms}"
                assert leases._heaped[session] <= deadline, f"session {session} is looked at too late"
        for session in [session for session in self._expiring if session not in leadership._expiring]:
            del self._expiring[session]
        for session in leadership._expiring:
            epoch = machine.sessions[session].epoch
            assert self._expiring.setdefault(session, epoch) == epoch, f"session {session} came back, and is doomed"

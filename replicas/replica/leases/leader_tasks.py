# SPDX-License-Identifier: Apache-2.0
"""What a leader does for all clients of the group: it keeps their leases, and answers confirmed reads.

A leader serves once its own LEADS entry is applied here. A session that the previous leader may have acknowledged until
then gets a full lease, and one that was silent keeps its deadline (last_heard.py). Deadlines are not replicated: this
file proposes an `Expire`, and apply decides its effect.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from dthreading.wire.messages import Call
from replicas.machine import lifetimes, log_commands
from replicas.machine.core import Effects, Machine
from replicas.paxos.values import Ballot
from replicas.replica.leases.deadlines import LATE_MS, Leases
from replicas.replica.leases.grace_period import LOOK_MS, GracePeriod
from replicas.replica.leases.last_heard import LastHeard

__all__ = ["ENDED_AT_ONCE", "LeaderTasks", "PendingKeepalive", "Reading"]

ENDED_AT_ONCE: Final = 200
"""The most leases that one check ends. After a change of leader, or a power cut at a site, a hundred thousand may run
out together, and proposing them all would stall everybody else for seconds.
"""

HEARD_AT_ONCE: Final = 1000
"""The most sessions in one `Hears` entry."""


class PendingKeepalive(NamedTuple):
    """A keepalive that is acknowledged once a heartbeat round that began after it has confirmed the leader."""

    source: int | None
    """The follower that the client is connected to; None: this replica."""
    session: int
    beat: int
    heard_ms: int


class Reading(NamedTuple):
    """A read that needs no entry. It is answered after such a round, from a state that has reached `slot`."""

    connection: int
    call: Call
    body: bytes
    slot: int
    """The last slot proposed before it came, so that a thread sees its own earlier calls, a pending undo included."""


class LeaderTasks:
    """The periodic tasks of one leader under one ballot.

    Args:
        machine: the state in which this replica's LEADS was just applied; a leader never replaces it.
        ballot: the one in force.
        namespace_term_ms: how long after its last session a run finishes, or a namespace is reset.
        now_ms: when it begins.
        last_heard: what this replica knows of the time before.

    """

    def __init__(
        self, machine: Machine, ballot: Ballot, namespace_term_ms: int, now_ms: int, last_heard: LastHeard
    ) -> None:
        assert machine.ballot_in_force == ballot
        self._machine = machine
        self._ballot = ballot
        self._namespace_term_ms = namespace_term_ms
        self._sessions: Leases[int] = Leases()
        self._owners: Leases[str] = Leases()
        # Sessions for which an Expire was proposed. None of their keepalives is acknowledged any more: a client must
        # not believe in a lease that the log is about to end.
        self._expiring: set[int] = set()
        self.grace = GracePeriod(machine)
        self._waiting: list[Reading] = []
        self._last_heard = last_heard
        self._unlogged: dict[int, PendingKeepalive] = {}
        """By session, the last keepalive, to be acknowledged once the session's `Hears` is applied."""
        self._to_log: list[int] = []
        self._has_logged = not machine.sessions
        for session in machine.sessions:
            self._renew(session, last_heard.since_ms(session, now_ms))
        for key in machine.registry.owners.idle:
            self._owners.renew(key, now_ms, namespace_term_ms)

    # --- leases

    def applied(self, effects: Effects, now_ms: int) -> list[PendingKeepalive]:
        """An entry was applied: sessions may have come, come back, or ended. Returns keepalives to acknowledge."""
        for session, _ in effects.opened:
            self._came_back(session, now_ms)
        for session in effects.resumed:
            self._came_back(session, now_ms)
        for session in effects.ended:
            self._expiring.discard(session)
            self._sessions.drop(session)
            self.grace.in_grace_period.pop(session, None)
        for key in effects.idle:
            self._owners.renew(key, now_ms, self._namespace_term_ms)
        logged = [self._unlogged.pop(session, None) for session in effects.heard or ()]
        return [keepalive for keepalive in logged if keepalive is not None and self.serves(keepalive.session)]

    def jeopardy_ms(self, session: int, now_ms: int) -> int | None:
        """What is left of the session's lease, if that is less than half; else None."""
        left_ms, known = self._sessions.left_ms(session, now_ms), self._machine.sessions.get(session)
        return left_ms if left_ms is not None and known is not None and left_ms < known.ttl_ms // 2 else None

    def serves(self, session: int) -> bool:
        """Whether a keepalive of this session may still be acknowledged."""
        return session in self._machine.sessions and session not in self._expiring

    def heard(self, keepalive: PendingKeepalive) -> bool:
        """Renews the lease from when a confirmed keepalive arrived. Returns whether to acknowledge it now: not if the
        session is expiring, nor before the log says that this leader has heard it.
        """
        session = keepalive.session
        if not self.serves(session):
            return False
        self._renew(session, keepalive.heard_ms)
        if session in self._last_heard.heard:
            return True
        if session not in self._unlogged:
            self._to_log.append(session)
        self._unlogged[session] = keepalive
        return False

    @property
    def due(self) -> bool:
        """Whether there is a `Hears` to propose, or a read that waits."""
        return bool(self._waiting or self._to_log or not self._has_logged)

    def entries_to_propose(self) -> list[bytes]:
        """The `Hears` entries to propose, so that keepalives can be acknowledged. The first is proposed even if empty:
        without it the next leader would have to assume that all sessions were acknowledged.
        """
        if self._has_logged and not self._to_log:
            return []
        sessions, self._to_log, self._has_logged = self._to_log, [], True
        starts = range(0, max(len(sessions), 1), HEARD_AT_ONCE)
        parts = [tuple(sessions[start : start + HEARD_AT_ONCE]) for start in starts]
        return [log_commands.codec.encode(log_commands.Hears(part, *self._ballot)) for part in parts]

    def expired(self, now_ms: int, late_ms: int, is_here: Callable[[int], bool] = lambda _: False) -> list[bytes]:
        """The commands to propose for leases that have run out. `late_ms` is how overdue this check is, and `is_here`
        says whether a session's client is connected to this replica.

        A leader that was paused was not listening: the pause is added to every deadline, and nobody is expired before
        the sockets are drained, for the keepalive that is waited for may lie in them.
        """
        if late_ms > LATE_MS:
            self._sessions.extend_all(late_ms)
            self._owners.extend_all(late_ms)
            return []
        proposals: list[bytes] = []
        for session in self._sessions.due(now_ms, ENDED_AT_ONCE):
            known = self._machine.sessions.get(session)
            if known is not None and self.grace.spares(known, now_ms, is_here=is_here(session)):
                self._sessions.renew(session, now_ms, LOOK_MS)
            elif known is not None:
                proposals.append(self._expire(session))
        owners = self._machine.registry.owners
        due = [key for key in self._owners.due(now_ms, ENDED_AT_ONCE) if key in owners.idle]
        endings = [lifetimes.ending(self._machine, key) for key in due if key not in owners.finished]
        return [*proposals, *map(log_commands.codec.encode, endings)]

    def ahead_of(self, bodies: Iterable[bytes]) -> list[bytes]:
        """The `Expire` entries to propose before these commands, for sessions in their grace period that are in their
        way.
        """
        commands = filter(None, map(log_commands.decode_or_none, bodies))
        return [self._expire(session) for command in commands for session in self.grace.blockers_of_command(command)]

    @property
    def is_ending_sessions(self) -> bool:
        """Whether an `Expire` is in flight."""
        return bool(self._expiring)

    def _expire(self, session: int) -> bytes:
        self._expiring.add(session)
        self._sessions.drop(session)
        self.grace.in_grace_period.pop(session, None)
        return log_commands.codec.encode(
            log_commands.Expire(session, self._machine.sessions[session].epoch, *self._ballot)
        )

    def count_in_jeopardy(self, sessions: Iterable[int], now_ms: int) -> int:
        """How many of these sessions were not heard for half a lease. Their clients are in JEOPARDY too."""
        return sum(self.jeopardy_ms(session, now_ms) is not None for session in sessions)

    def _came_back(self, session: int, now_ms: int) -> None:
        # Its epoch was raised, so an Expire that is on its way will be ignored.
        self._expiring.discard(session)
        self._renew(session, now_ms)

    def _renew(self, session: int, heard_ms: int) -> None:
        self.grace.in_grace_period.pop(session, None)
        known = self._machine.sessions.get(session)
        if known is not None:
            self._sessions.renew(session, heard_ms, known.ttl_ms)

    # --- reads

    def confirmed(self, reading: Reading) -> None:
        """Leadership was still ours after the read had come."""
        self._waiting.append(reading)

    def answerable(self) -> list[Reading]:
        """Confirmed reads whose slot is applied, each once."""
        if not self._waiting:
            return []
        applied = self._machine.applied
        ready = [reading for reading in self._waiting if reading.slot <= applied]
        self._waiting = [reading for reading in self._waiting if reading.slot > applied]
        return ready

    def abandoned(self) -> list[Reading]:
        """The leadership is over: the confirmed reads that were not answered."""
        waiting, self._waiting = self._waiting, []
        return waiting

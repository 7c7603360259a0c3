# SPDX-License-Identifier: Apache-2.0
"""Tells a leader which followers have clients, and so must learn at once of each entry that is chosen.

A follower can answer its clients only from entries that it knows to be chosen. Any entry may end a client's wait,
whoever has caused it. But a message for each commit is wasted on a follower without clients, which learns of it with
the next entry or heartbeat.

The log shows that a client has connected to another replica, but not to which. So all followers count until the
client's keepalive, which it sends at once, arrives through one of them. Nothing here is needed for safety: a wrong
location costs messages or time, until the client's next keepalive corrects it.
"""

from collections import Counter
from typing import Final, NamedTuple

from replicas.machine.core import Effects, Machine
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.leases.leader_tasks import PendingKeepalive

__all__ = ["ClientLocations"]

_ANY_FOLLOWER: Final = 0
"""Stands for a follower that is not known yet. No replica has this id."""


class _Location(NamedTuple):
    follower: int
    beat: int
    """The number of the keepalive that came through that follower; 0 if none has come."""


_NOT_HERE: Final = _Location(_ANY_FOLLOWER, beat=0)


class ClientLocations:
    """The sessions whose clients are not at this replica. Only a leader that has applied its LEADS entry updates it."""

    def __init__(self, paxos: Consensus, clients: ClientTable) -> None:
        self._paxos = paxos
        self._clients = clients
        self._by_session: dict[int, _Location] = {}
        self._counts: Counter[int] = Counter()  # of the sessions in `_by_session`, by follower
        self.followers: tuple[int, ...] = ()
        """The followers that may have clients. `RoundScheduler` informs them of each round."""

    def start_leading(self, machine: Machine) -> None:
        """Begins with the sessions that earlier leaders have left."""
        for session in machine.sessions:
            self._locate_by_connection(session, machine)
        self._update_followers()

    def stop_leading(self) -> None:
        """Forgets all locations, since only a leader gets the keepalives that keep them current."""
        self._by_session.clear()
        self._counts.clear()
        self.followers = ()

    def on_applied(self, effects: Effects, machine: Machine) -> None:
        """Notes the sessions that an entry has opened, resumed or ended. `ClientTable` must be up to date."""
        for session, _ in effects.opened:
            self._locate_by_connection(session, machine)
        for session in effects.resumed:
            self._locate_by_connection(session, machine)
        for session in effects.ended:
            self._set(session, None)
        self._update_followers()

    def on_keepalive(self, keepalive: PendingKeepalive, machine: Machine) -> None:
        """Notes the replica through which a keepalive has come. Its source is None if that is this replica."""
        source, session, beat, _ = keepalive
        known = self._by_session.get(session)
        if source is None and known is None:
            return  # the usual case: the client is still here
        is_outdated = known is not None and beat < known.beat  # it was delayed on a connection that the client has left
        if is_outdated or session not in machine.sessions:
            return
        self._set(session, None if source is None else _Location(source, beat))
        self._update_followers()

    def _locate_by_connection(self, session: int, machine: Machine) -> None:
        """A connection alone does not show that the client is here: one that is cut off has left it open."""
        is_here = self._clients.bound_epoch(session) == machine.sessions[session].epoch
        self._set(session, None if is_here else _NOT_HERE)

    def _set(self, session: int, location: _Location | None) -> None:
        """Records where the session's client is. None: at this replica, or the session has ended."""
        former = self._by_session.pop(session, None)
        if former is not None:
            self._counts[former.follower] -= 1
        if location is not None:
            self._by_session[session] = location
            self._counts[location.follower] += 1

    def _update_followers(self) -> None:
        """Derives `followers` from the counts. One that is added is informed of the entries in flight, too."""
        paxos = self._paxos
        followers = [member for member in paxos.configuration.ids if member != paxos.replica]
        if not self._counts[_ANY_FOLLOWER]:
            followers = [follower for follower in followers if self._counts[follower]]
        for follower in followers:
            if follower not in self.followers:
                paxos.inform(follower)
        self.followers = tuple(followers)

# SPDX-License-Identifier: Apache-2.0
"""A command that comes alone needs no turn of the loop: what `replica.alone` says of it is done here at once."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

from replicas.paxos.messages import Accept, Accepted
from replicas.replica import alone

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.wire.messages import Call
    from replicas.daemon.disk.logwriter import LogWriter
    from replicas.daemon.sockets.clients import Clients
    from replicas.daemon.sockets.peers import Peers
    from replicas.paxos.core import Said
    from replicas.replica.core import Replica
    from replicas.replica.messages import PeerMessage

__all__ = ["Lone"]

FEW: Final = 2
"""So many sockets are ready at once though only one client asks for something: the other is that of a follower, which
acknowledges what the client had asked for before."""


class Sockets(Protocol):
    """What is known of those that are ready."""

    found: list[tuple[int, int]]


class Lone:
    """See above. Each method says whether it was such a command; if not, nothing has been done.

    Args:
        sockets, clients, peers, log: the daemon's.
        turn: takes what the core has to say besides.

    """

    def __init__(
        self,
        sockets: Sockets,
        clients: Clients,
        peers: Peers,
        log: LogWriter,
        turn: Callable[[], None],
    ) -> None:
        self._sockets = sockets
        self._clients = clients
        self._peers = peers
        self._log = log
        self._turn = turn

    def called(self, core: Replica, connection: int, call: Call, body: bytes) -> bool:
        """A client of this leader asks for something. What others ask for at the same moment goes into one sync with
        it, which takes a turn.
        """
        if self._peers.outgoing.crowded or len(self._sockets.found) > FEW:
            return False
        said = alone.called(core, connection, call, body)
        if said is None:
            return False
        self._propose(core, said)
        return True

    def lined_up(self, core: Replica) -> bool:
        """A turn finds a few commands, and nothing else to be done."""
        said = alone.lined_up(core)
        if said is None:
            return False
        self._propose(core, said)
        return True

    def peer_said(self, core: Replica, source: int, message: PeerMessage) -> bool:
        """A follower has it, or the leader proposes it."""
        if type(message) is Accepted:
            replies = alone.accepted(core, source, message)
            if replies is None:
                return False
            for connection, reply in replies:
                self._clients.answer(connection, reply)
        elif type(message) is Accept:
            said = alone.proposed(core, source, message)
            if said is None:
                return False
            self._write(core, said, source)
            alone.catch_up(core)
        else:
            return False
        if core.disturbed:
            self._turn()
        return True

    def _propose(self, core: Replica, said: Said) -> None:
        """To the members with it: there are links to newcomers, too, who have no vote and fetch what is chosen."""
        self._peers.tell_all(core.paxos.configuration.ids, said.message)
        self._write(core, said, 0)

    def _write(self, core: Replica, said: Said, leader: int) -> None:
        """To the disk with it, and then the word to the leader, if that is another one."""
        if self._log.write_alone(said.persist):
            if leader:
                self._peers.acknowledge(leader, said.message)
            elif alone.synced(core, said.batch):
                self._turn()
        else:
            alone.wait(core, said.persist)
            self._log.add(said.batch, said.persist, [(leader, said.message)] if leader else [])
            self._log.go()

# SPDX-License-Identifier: Apache-2.0
"""The links between replicas. Each replica dials every other one, and sends on the connection that it dialed.

So a link has one owner who mends it, and no two ends ever argue about which of two connections counts. The first
frame after the handshake says who speaks and whom he means to reach; whoever is wrong about it is refused by name. A
message for a link that is down, or whose other side does not read, is dropped: Paxos sends again what matters, and old
news in a long queue would only delay the new.
"""

from __future__ import annotations

import socket
import time
from functools import partial
from typing import TYPE_CHECKING, Protocol

from dthreading.errors import ProtocolError
from dthreading.wire import dead_peers
from dthreading.wire.codec import encode
from dthreading.wire.framing import frame
from dthreading.wire.messages import Rejected
from replicas.daemon.log_output import log
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.introduction import Introduction, introductions
from replicas.daemon.sockets.peer_link import Dialer, LinkHost
from replicas.paxos.messages import Accept, Accepted
from replicas.replica.formation import FormationStatus
from replicas.replica.known_peers import LATER, MET_MAX, Objection
from replicas.replica.peer_messages import PeerMessage, codec

if TYPE_CHECKING:
    from replicas.daemon.log_output import LogLimiter
    from replicas.daemon.loop import Loop
    from replicas.daemon.sockets.connections import Connection, Outgoing
    from replicas.daemon.sockets.credentials import Credentials

__all__ = ["Peers", "dialable"]


def dialable(addresses: dict[int, str]) -> dict[int, Address]:
    """Whom there can be a link to. What the log says is there for good, so what is no address must end nobody."""
    others = {}
    for replica, text in addresses.items():
        try:
            others[replica] = Address.parse(text)
        except BadOptions as error:
            log.error("replica %d cannot be linked to: %s (`dthreading members remove` takes it out)", replica, error)
    return others


class PeersHost(LinkHost, Protocol):
    """What the links need of the daemon around them."""

    def introduced(self, introduction: Introduction) -> Objection | None:
        """A peer has dialed us. Returns why its link is refused; None if it is accepted."""

    def peer_said(self, source: int, message: PeerMessage) -> None: ...


class Peers:
    """All links of this replica: those it dials, by the other's id, and those that the others dialed."""

    def __init__(
        self,
        host: PeersHost,
        outgoing: Outgoing,
        limiter: LogLimiter,
        loop: Loop,
        credentials: Credentials,
    ) -> None:
        self.host = host
        self.outgoing = outgoing
        self.credentials = credentials
        self._limiter = limiter
        self._loop = loop
        self._dialers: dict[int, Dialer] = {}
        self._came: dict[int, Connection] = {}
        self._refused: set[str] = set()
        """The reasons that the log has had: who is refused comes again every second, until it is mended."""
        self._heard = b""
        self._meant: PeerMessage
        """What the last message of any of them was, in bytes and by its meaning."""

    def link(self, others: dict[int, Address]) -> None:
        """Have links with these, from now on, and with nobody else."""
        for replica, dialer in list(self._dialers.items()):
            if others.get(replica) != dialer.address:
                dialer.stop()
                del self._dialers[replica]
        for replica, connection in list(self._came.items()):
            if replica not in others:
                # If it was taken out of the group, it hears so when it comes again.
                del self._came[replica]
                connection.hang_up()
        for replica, address in others.items():
            if replica not in self._dialers:
                self._dialers[replica] = dialer = Dialer(self, replica, address, self._loop)
                dialer.dial()

    def send(self, replica: int, message: PeerMessage) -> None:
        """To that replica, if its link is up and not clogged."""
        self.send_all([(replica, message)])

    def send_all(self, messages: list[tuple[int, PeerMessage]]) -> None:
        """The same of several. What stands there for one after the other is encoded once."""
        encoded, framed = None, b""
        for replica, message in messages:
            dialer = self._dialers.get(replica)
            link = None if dialer is None else dialer.link
            if link is None or link.clogged:
                continue
            if message is not encoded:
                encoded, framed = message, frame(codec.encode(message))
            if type(message) is Accept:  # it has all that this turn proposes, so there is nothing to wait for
                link.say(framed)
            else:
                link.put(framed)

    def send_synced(self, messages: list[tuple[int, PeerMessage]]) -> None:
        """What has waited for the disk. An acknowledgement leaves at once, the way that the proposal came: where both
        ends speak in turn, the kernels need no packets that say only that another one has arrived.
        """
        for replica, message in messages:
            came = self._came.get(replica)
            if type(message) is Accepted and came is not None and came.both_ways and not came.closed:
                came.say(frame(codec.encode(message)))
            else:
                self.send(replica, message)

    def close(self) -> None:
        """End all links and dial no more."""
        for dialer in self._dialers.values():
            dialer.stop()
        for connection in list(self._came.values()):
            connection.hang_up()

    def introduce_again(self) -> None:
        """The group was formed: all links begin anew, so that both ends of each are checked against its members."""
        for dialer in self._dialers.values():
            dialer.redial()
        came, self._came = self._came, {}
        for connection in came.values():
            connection.hang_up()

    @property
    def linked(self) -> tuple[int, ...]:
        """The replicas that we can send to now."""
        return tuple(replica for replica, dialer in self._dialers.items() if dialer.link is not None)

    @property
    def refusing(self) -> set[int]:
        """Those that have refused our link, and may do so again in a moment."""
        return {replica for replica, dialer in self._dialers.items() if dialer.was_refused}

    def quiet(self, span_ms: int) -> set[int]:
        """The replicas that are linked to this one and have said nothing for so long."""
        sockets = {replica: connection.socket for replica, connection in self._came.items() if not connection.closed}
        return {
            replica
            for replica, raw in sockets.items()
            if raw is not None and raw.family != socket.AF_UNIX and dead_peers.quiet_ms(raw) >= span_ms
        }

    def came(self, connection: Connection) -> None:
        """A replica has dialed us and proved that it knows the secret; its next frame introduces it."""
        connection.got = lambda body: self._introduced(connection, introductions.decode(body))

    def complain(self, about: str, why: str) -> None:
        """One line in the log about a link."""
        self._limiter.warn(time.monotonic(), f"{about}: {why}")

    def _introduced(self, connection: Connection, introduction: Introduction) -> None:
        refusal = self.host.introduced(introduction)
        if refusal is not None:
            if refusal.code != LATER and refusal.reason not in self._refused:
                if len(self._refused) >= MET_MAX:
                    self._refused.clear()
                self._refused.add(refusal.reason)
                self.complain(f"refused the link from {connection.peer_name}", refusal.reason)
            connection.send(encode(Rejected(*refusal)))
            connection.hang_up()
            return
        source = introduction.replica
        former = self._came.get(source)
        self._came[source] = connection
        if former is not None and former is not connection:
            # The other side has dialed anew, so its old connection is dead; its last words are in order before ours.
            former.hang_up()
        dialer = self._dialers.get(source)
        if dialer is not None:
            dialer.hurry()
        if introduction.cluster:
            connection.got = partial(self.from_member, source)
            connection.both_ways = not connection.is_old
        else:
            connection.got = lambda body: self._from_unformed(source, codec.decode(body))

    def from_member(self, source: int, body: bytes) -> None:
        """A replica says that, on a connection that is known for its own."""
        if body != self._heard:  # else another follower has acknowledged the same
            self._meant, self._heard = codec.decode(body), body
        self.host.peer_said(source, self._meant)

    def _from_unformed(self, source: int, message: PeerMessage) -> None:
        # Whoever is in no group yet, or in none any more, has no vote: all that he can say is what he is.
        if not isinstance(message, FormationStatus):
            raise ProtocolError(f"{type(message).__name__} from a replica that is in no group")
        self.host.peer_said(source, message)

# SPDX-License-Identifier: Apache-2.0
"""The links between replicas. Each replica dials every other one, and sends on the connection that it dialed.

So each link has one owner, which redials it, and two ends never disagree about which connection counts. A message for a
link that is down or clogged is dropped: Paxos resends what matters, and a long queue would only delay newer messages.

While its own link is down, as behind a firewall that passes only one direction, a replica introduces itself on the
connection that the peer has dialed, and sends there. Messages may overtake each other then, which the protocol allows.

A network can cut a link silently, by losing packets or forgetting a NAT mapping. So the dialer also checks that the
peer's machine shows signs of life (`dead_peers`).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
import time
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire import limits
from dthreading.wire.auth.handshake import ENCRYPT, Connector, Relayed
from dthreading.wire.codec import decode, encode
from dthreading.wire.framing import frame
from dthreading.wire.messages import ConnectorRole, Rejected
from dthreading.wire.sockets import dead_peers
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.introduction import Introduction, introductions
from replicas.daemon.sockets.streams import failure_text
from replicas.daemon.sockets.tls_streams import binding, dial
from replicas.paxos.messages import Accept, Accepted
from replicas.paxos.values import Ballot
from replicas.replica.formation import FormationStatus
from replicas.replica.members.known_peers import GIVEN_UP, LATER, MET_MAX, REMOVED, PeerRefusal
from replicas.replica.peer_messages import PeerMessage, codec

if TYPE_CHECKING:
    from dthreading.wire.auth.keys import Identity
    from replicas.daemon.process.log_output import LogLimiter
    from replicas.daemon.process.loop import Loop
    from replicas.daemon.sockets.credentials import Credentials

__all__ = ["Peers", "dialable"]

DIAL_S_MIN: Final = 0.05
"""The first pause before a link is dialed again; it doubles, with jitter, up to `DIAL_S_MAX`."""

DIAL_S_MAX: Final = 1.0
"""A replica that comes back is linked within this time. A refused connection on loopback costs 50 us."""

CLOSED: Final = "it closed the connection during the handshake"

RESTARTING: Final = frozenset({os.strerror(errno.ECONNREFUSED), CLOSED})
"""The failures of a peer that is restarting or not started yet. They are no warnings: a lasting silence is a problem.
"""

STABLE_S: Final = 1.0
"""A link to a peer that has refused us before is logged only after this long, since it may refuse us again."""

HANDSHAKE_S: Final = 5.0
"""From connect to welcome. A stopped process accepts connections in its kernel, and never answers."""

SILENT: Final = f"it did not finish the handshake within {HANDSHAKE_S:g} s"

UNREAD_BYTES_MAX: Final = 8 * limits.FRAME_BYTES_MAX
"""The most that is buffered for a replica. Beyond it, messages are dropped until a quarter is left."""


ACCEPTED_PREFIX: Final = codec.encode(Accepted(Ballot(1, 1), 1, 1, 0))[:2]
"""How every encoded `Accepted` begins: the number of fields, and the tag."""

INTRODUCTION_PREFIX: Final = introductions.encode(Introduction("", 1, b"", 1))[:2]


def dialable(addresses: dict[int, str]) -> dict[int, Address]:
    """The addresses that parse. The log cannot be corrected, so an invalid address in it must not end the process."""
    others = {}
    for replica, text in addresses.items():
        try:
            others[replica] = Address.parse(text)
        except BadOptions as error:
            log.error("replica %d cannot be linked to: %s (`dthreading members remove` takes it out)", replica, error)
    return others


class PeersHandler(Protocol):
    """What the links need of the daemon around them."""

    @property
    def shares_links(self) -> bool:
        """Whether all members accept any message on a connection that they have dialed."""

    def introduction(self, to: int) -> Introduction: ...
    def removed(self, message: str) -> None:
        """A member reports that this replica was removed from the group."""

    def given_up(self, message: str) -> None:
        """A peer reports that its group has replaced ours."""

    def link_up(self, replica: int) -> None: ...
    def rng(self) -> float: ...
    def introduced(self, introduction: Introduction) -> PeerRefusal | None:
        """A peer has dialed us. Returns why its link is refused; None if it is accepted."""

    def on_peer_message(self, source: int, message: PeerMessage) -> None: ...


class Peers:
    """All links of this replica: those it dials, by the other's id, and those that the others dialed."""

    def __init__(
        self,
        handler: PeersHandler,
        outgoing: Outgoing,
        limiter: LogLimiter,
        loop: Loop,
        credentials: Credentials,
    ) -> None:
        self.handler = handler
        self.outgoing = outgoing
        self.credentials = credentials
        self._limiter = limiter
        self._loop = loop
        self._dialers: dict[int, _Dialer] = {}
        self._incoming: dict[int, Connection] = {}
        self._logged_refusals: set[str] = set()
        """Each reason is logged once, since a refused peer dials again every second."""
        self._last_body = b""
        self._last_message: PeerMessage
        """The last message from any peer, decoded; `_last_body` is its bytes."""

    def link(self, others: dict[int, Address]) -> None:
        """Keeps links with exactly these replicas from now on."""
        for replica, dialer in list(self._dialers.items()):
            if others.get(replica) != dialer.address:
                dialer.stop()
                del self._dialers[replica]
        for replica, connection in list(self._incoming.items()):
            if replica not in others:
                # If it was removed from the group, it is told so when it dials again.
                del self._incoming[replica]
                connection.disconnect()
        for replica, address in others.items():
            if replica not in self._dialers:
                self._dialers[replica] = dialer = _Dialer(self, replica, address, self._loop)
                dialer.dial()

    @property
    def absent(self) -> set[int]:
        """The replicas that could not be dialed. One that accepts connections and is silent may only be busy."""
        return {replica for replica, dialer in self._dialers.items() if dialer.is_absent}

    def send(self, replica: int, message: PeerMessage) -> None:
        """Sends the message if there is a connection that is not clogged."""
        self.send_all([(replica, message)])

    def send_all(self, messages: list[tuple[int, PeerMessage]]) -> None:
        """Like `send`. A message that goes to several replicas in a row is encoded once."""
        encoded, framed = None, b""
        for replica, message in messages:
            dialer = self._dialers.get(replica)
            if dialer is None or (dialer.link is not None and dialer.link.clogged):
                continue
            link = dialer.link or self._borrow_link(dialer)
            if link is None:
                continue
            if message is not encoded:
                encoded, framed = message, frame(codec.encode(message))
            if type(message) is Accept:  # it holds all that this iteration proposes, so nothing would join it
                link.send_now(framed)
            else:
                link.send_framed(framed)

    def _borrow_link(self, dialer: _Dialer) -> Connection | None:
        """The connection that the peer has dialed, if we may send on it."""
        incoming = self._incoming.get(dialer.replica)
        if incoming is None or incoming.closed or not incoming.both_ways or not self.handler.shares_links:
            return None
        if dialer.borrowed is not incoming:
            dialer.borrowed = incoming
            incoming.send(introductions.encode(self.handler.introduction(dialer.replica)))
        return incoming

    def send_synced(self, messages: list[tuple[int, PeerMessage]]) -> None:
        """Sends what has waited for the disk. An acknowledgement leaves at once, on the connection that its Accept came
        on: when both ends send in turn, TCP needs no separate ACK packets.
        """
        for replica, message in messages:
            incoming = self._incoming.get(replica)
            if type(message) is Accepted and incoming is not None and incoming.both_ways and not incoming.closed:
                incoming.send_now(frame(codec.encode(message)))
            else:
                self.send(replica, message)

    def close(self) -> None:
        """End all links and dial no more."""
        for dialer in self._dialers.values():
            dialer.stop()
        for connection in list(self._incoming.values()):
            connection.disconnect()

    def introduce_again(self) -> None:
        """The group was formed: redials all links, so that both ends of each are checked against its members."""
        for dialer in self._dialers.values():
            dialer.redial()
        incoming, self._incoming = self._incoming, {}
        for connection in incoming.values():
            connection.disconnect()

    @property
    def linked(self) -> tuple[int, ...]:
        """The replicas to which our own link is up."""
        return tuple(replica for replica, dialer in self._dialers.items() if dialer.link is not None)

    @property
    def refusing(self) -> set[int]:
        """The replicas that have refused our link, and may do so again."""
        return {replica for replica, dialer in self._dialers.items() if dialer.was_refused}

    def quiet(self, span_ms: int) -> set[int]:
        """The replicas that have dialed us, and have sent nothing for this long."""
        sockets = {
            replica: connection.socket for replica, connection in self._incoming.items() if not connection.closed
        }
        return {
            replica
            for replica, raw in sockets.items()
            if raw is not None and raw.family != socket.AF_UNIX and dead_peers.quiet_ms(raw) >= span_ms
        }

    def on_connected(self, connection: Connection) -> None:
        """A replica has dialed us and authenticated; its next frame is its introduction."""
        connection.on_frame = lambda body: self._introduced(connection, introductions.decode(body))

    def complain(self, about: str, why: str) -> None:
        """Logs a rate-limited warning about a link."""
        self._limiter.warn(time.monotonic(), f"{about}: {why}")

    def _introduced(self, connection: Connection, introduction: Introduction) -> None:
        refusal = self.handler.introduced(introduction)
        if refusal is not None:
            if refusal.code != LATER and refusal.reason not in self._logged_refusals:
                if len(self._logged_refusals) >= MET_MAX:
                    self._logged_refusals.clear()
                self._logged_refusals.add(refusal.reason)
                self.complain(f"refused the link from {connection.peer_name}", refusal.reason)
            connection.send(encode(Rejected(*refusal)))
            connection.disconnect()
            return
        source = introduction.replica
        former = self._incoming.get(source)
        self._incoming[source] = connection
        if former is not None and former is not connection:
            # The peer has dialed again, so its old connection is dead.
            former.disconnect()
        dialer = self._dialers.get(source)
        if dialer is not None:
            dialer.skip_backoff()
        if introduction.cluster:
            connection.on_frame = partial(self.from_member, source)
            connection.both_ways = True
        else:
            connection.on_frame = lambda body: self._from_unformed(source, codec.decode(body))

    def from_member(self, source: int, body: bytes) -> None:
        """Handles a frame on a connection that is known to be that member's."""
        if body != self._last_body:  # followers often send identical acknowledgements
            self._last_message, self._last_body = codec.decode(body), body
        self.handler.on_peer_message(source, self._last_message)

    def _from_unformed(self, source: int, message: PeerMessage) -> None:
        # A replica that is in no group has no vote: it may only report its status.
        if not isinstance(message, FormationStatus):
            raise ProtocolError(f"{type(message).__name__} from a replica that is in no group")
        self.handler.on_peer_message(source, message)


class _Dialer:
    """Keeps one outgoing link: dials, and redials with exponential backoff."""

    def __init__(self, peers: Peers, replica: int, address: Address, loop: Loop) -> None:
        self.peers = peers
        self.replica = replica
        self.address = address
        self.link: _Dialed | None = None
        """The connection that is ready to send, once the other side has welcomed us."""
        self.borrowed: Connection | None = None
        """The peer's connection on which we have introduced ourselves since `link` was last up."""
        self._loop = loop
        self._current: _Dialed | None = None
        self._pause_s = DIAL_S_MIN
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None
        self._stopped = False
        self.relayed = False
        """Whether a relay was found in between; then TLS is used, whatever the address."""
        self._failures = 0
        self._logged_reason = ""
        self.was_refused = False
        self._logged_up = False
        self._stable_timer: asyncio.TimerHandle | None = None

    @property
    def is_absent(self) -> bool:
        return self.link is None and self._logged_reason not in {"", SILENT}

    def dial(self) -> None:
        """Makes one attempt. Whatever its outcome, `ended` schedules the next."""
        self._timer = None
        if not self._stopped:
            self._task = self._loop.spawn(self._connect(), f"dial replica {self.replica}")

    def stop(self) -> None:
        """Dials no more, and closes the connection after what was sent."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        if self._task is not None:
            self._task.cancel()
        if self._current is not None:
            self._current.disconnect()

    def redial(self) -> None:
        """Drop the connection, if there is one, for a new one at once."""
        self._pause_s = 0.0
        if self._current is not None:
            self._current.disconnect()

    def skip_backoff(self) -> None:
        """The peer has just dialed us, so it is up: skips the pause before the next attempt."""
        if self._timer is not None and self._current is None and not self._stopped:
            self._timer.cancel()
            self.dial()

    def up(self, link: _Dialed) -> None:
        """The other side has welcomed us."""
        self.link, self.borrowed = link, None
        if self.was_refused:
            # A refusal comes after the welcome, so logging now would give two lines for each attempt.
            self._stable_timer = self._loop.call_later(STABLE_S, self._log_up)
        else:
            self._log_up()
        self.peers.handler.link_up(self.replica)

    def _log_up(self) -> None:
        self._logged_up, self.was_refused, self._pause_s = True, False, DIAL_S_MIN
        log.info("linked to replica %d at %s", self.replica, self.address)

    def refused(self) -> None:
        """The peer has refused the link, so the next attempt comes after the longest pause."""
        self._pause_s = DIAL_S_MAX
        self.was_refused = True

    def ended(self, link: _Dialed | None, why: str) -> None:
        """The connection, or the attempt, has ended."""
        if link is not self._current:
            return
        if not why:
            self._logged_reason = ""
        else:
            self._failures += 1
        if self._stable_timer is not None:
            self._stable_timer.cancel()
        if self.link is not None:
            self.link = None
            logged_up, self._logged_up = self._logged_up, False
            if self._pause_s and logged_up:
                log.info("lost the link to replica %d at %s", self.replica, self.address)
        self._current = None
        if why and why != self._logged_reason:
            # Once per reason: a replica that is down for a day is one line, not 86,400.
            self._logged_reason = why
            level = logging.INFO if why in RESTARTING else logging.WARNING
            log.log(level, "no link to replica %d at %s: %s", self.replica, self.address, why)
        if self._stopped:
            return
        self._timer = self._loop.call_later(self._pause_s * (0.5 + self.peers.handler.rng()), self.dial)
        self._pause_s = min(max(self._pause_s, DIAL_S_MIN) * 2, DIAL_S_MAX)

    async def _connect(self) -> None:
        identities = self.peers.credentials.identities(self.address)
        identity = identities[self._failures % len(identities)]
        link = _Dialed(self, identity)
        self._current = link
        try:
            await dial(self._loop, self.address, link, identity, relayed=self.relayed)
        except OSError as error:
            self.ended(link, failure_text(error))


class _Dialed(Connection):
    """A connection that we dialed: handshake and introduction, then our messages out and the peer's in."""

    __slots__ = ("_connector", "_deadline", "_dialer", "_is_admitted", "_why", "clogged")

    def __init__(self, dialer: _Dialer, identity: Identity | None) -> None:
        super().__init__(dialer.peers.outgoing, limits.HANDSHAKE_FRAME_BYTES_MAX)
        self._dialer = dialer
        self._why = CLOSED
        self._connector = Connector(ConnectorRole.REPLICA, identity, os.urandom(16))
        self._deadline: asyncio.TimerHandle | None = None
        self._is_admitted: bool | None = None
        """Whether the peer may send more than acknowledgements; None until it has introduced itself."""
        self.clogged = False
        self.on_frame = self._handshake

    def opened(self) -> None:
        self.limit_unread(UNREAD_BYTES_MAX)
        if (raw := self.socket) is not None and dead_peers.watch(raw):
            self._check_alive(raw)
        self._deadline = asyncio.get_running_loop().call_later(HANDSHAKE_S, self._too_slow)
        self.send(encode(self._connector.hello(binding(self._transport, "peername"))))

    def lost(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        self._dialer.ended(self, self._why)

    def broken(self, why: str) -> None:
        self._why = why

    def pause_writing(self) -> None:
        self.clogged = True
        self._dialer.peers.complain(f"replica {self._dialer.replica} does not read", "messages to it are dropped")

    def resume_writing(self) -> None:
        self.clogged = False

    def _check_alive(self, raw: socket.socket) -> None:
        if self.closed or raw.fileno() < 0:
            return
        if dead_peers.is_silent(raw):
            self._why = "its machine gives no sign of life"
            self.abort()
        else:
            asyncio.get_running_loop().call_later(dead_peers.LOOK_S, self._check_alive, raw)

    def _too_slow(self) -> None:
        self._why = SILENT
        self.abort()

    def _handshake(self, body: bytes) -> None:
        message = decode(body)
        if isinstance(message, Rejected):
            self._refused(message)
            return
        try:
            welcome = self._connector.step(message, lambda reply: self.send(encode(reply)))
        except NotAuthenticated as error:
            self.flush()
            if isinstance(error, Relayed):
                self._dialer.relayed = True
                raise ProtocolError(str(error)) from None
            raise ProtocolError("it could not prove that it knows our secret (--secret-file)") from None
        if welcome is not None:
            assert self._deadline is not None
            self._deadline.cancel()
            self.on_frame = self._received
            self.expect_bodies_up_to(limits.FRAME_BYTES_MAX)
            self._why = ""
            self.send(introductions.encode(self._dialer.peers.handler.introduction(self._dialer.replica)))
            self._dialer.up(self)

    def _received(self, body: bytes) -> None:
        peers, replica = self._dialer.peers, self._dialer.replica
        if body.startswith(INTRODUCTION_PREFIX):
            said = introductions.decode(body)
            is_member = said.replica == replica and bool(said.cluster)
            self._is_admitted = is_member and peers.handler.introduced(said) is None
        elif self._is_admitted or body.startswith(ACCEPTED_PREFIX):
            peers.from_member(replica, body)
        elif self._is_admitted is None:
            self._refused(decode(body))

    def _refused(self, message: object) -> None:
        if isinstance(message, Rejected):
            if message.code == REMOVED:
                self._dialer.peers.handler.removed(message.reason)
            if message.code == GIVEN_UP:
                self._dialer.peers.handler.given_up(message.reason)
            if message.code == LATER:
                self._dialer.was_refused = True  # the pauses keep growing, since "later" may be tomorrow
                self.disconnect()
                return
            if message.code == ENCRYPT:
                self._dialer.relayed = True
            self._dialer.refused()
            raise ProtocolError(f"it refused us: {message.reason}")
        raise ProtocolError(f"it sent {type(message).__name__} where it should not")

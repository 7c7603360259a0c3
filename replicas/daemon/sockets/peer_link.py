# SPDX-License-Identifier: Apache-2.0
"""One link to another replica: dialed, introduced, sent on, and dialed again when it has ended, with a word or without.

A network cuts links without a word: packets get lost, and a translated address is forgotten. So a link must not rest on
what the other side says: its machine has to give signs of life (`silence`).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
from typing import TYPE_CHECKING, Final, Protocol

from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire import dead_peers, limits
from dthreading.wire.auth import ENCRYPT, Connector, Relayed
from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import BoundChallenge, Challenge, Rejected, Role, Welcome
from replicas.daemon.log_output import log
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.introduction import Introduction, introductions
from replicas.daemon.sockets.tls_streams import Dialing, binding
from replicas.paxos.messages import Accepted
from replicas.paxos.values import Ballot
from replicas.replica.known_peers import GIVEN_UP, LATER, REMOVED
from replicas.replica.peer_messages import codec

if TYPE_CHECKING:
    import socket

    from dthreading.wire.identity import Identity
    from replicas.daemon.loop import Loop
    from replicas.daemon.settings.address import Address
    from replicas.daemon.sockets.credentials import Credentials

__all__ = ["Dialer", "LinkHost"]

DIAL_S_MIN: Final = 0.05
"""The first pause before a link is dialed again; it doubles, with jitter, up to `DIAL_S_MAX`."""

DIAL_S_MAX: Final = 1.0
"""A replica that comes back is heard of within this. A refused connection on loopback costs 50 us."""

CLOSED: Final = "it closed the connection during the handshake"

AWAY: Final = frozenset({os.strerror(errno.ECONNREFUSED), CLOSED})
"""So it is with a replica that is restarted, or not started yet. How long that lasts is told as a silence."""

SETTLED_S: Final = 1.0
"""A link to one that has refused us before is told of when it has stood so long: until then it may refuse us again."""

HANDSHAKE_S: Final = 5.0
"""From connect to welcome; a process that is stopped accepts connections in its kernel and never answers."""

UNREAD_BYTES_MAX: Final = 8 * limits.FRAME_BYTES_MAX
"""What may wait for a replica that does not read; beyond it messages to it are dropped until half has left."""


ACKNOWLEDGES: Final = codec.encode(Accepted(Ballot(1, 1), 1, 1, 0))[:2]
"""How every frame with an acknowledgement begins: so many fields, and the tag."""


class LinkHost(Protocol):
    """What a link needs of the daemon around it."""

    def introduction(self, to: int) -> Introduction: ...
    def removed(self, sentence: str) -> None:
        """A member says that this replica was taken out of the group."""

    def given_up(self, sentence: str) -> None:
        """Another group has taken the place of this one, and says so."""

    def link_up(self, replica: int) -> None: ...
    def luck(self) -> float: ...


class Links(Protocol):
    """What a link needs of those beside it."""

    @property
    def host(self) -> LinkHost: ...

    outgoing: Outgoing
    credentials: Credentials

    def from_member(self, source: int, body: bytes) -> None:
        """A replica says that, on a connection that is known for its own."""

    def complain(self, about: str, why: str) -> None:
        """One line in the log about a link."""


class Dialer:
    """Keeps one link: dials, and dials again after a pause that grows while nobody answers."""

    def __init__(self, peers: Links, replica: int, address: Address, loop: Loop) -> None:
        self.peers = peers
        self.replica = replica
        self.address = address
        self.link: _Dialed | None = None
        """The connection that is ready to send, once the other side has welcomed us."""
        self._loop = loop
        self._current: _Dialed | None = None
        self._pause_s = DIAL_S_MIN
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None
        self._stopped = False
        self._relayed = False  # something stands before it, so it is spoken to in the clear no more
        self._failures = 0
        self._said: str | None = None
        self.was_refused = False
        self._told = False  # that there is a link
        self._settling: asyncio.TimerHandle | None = None

    def dial(self) -> None:
        """Try once; whatever comes of it, `ended` plans the next try."""
        self._timer = None
        if self._stopped:
            return
        self._task = self._loop.spawn(self._connect(), f"dial replica {self.replica}")

    def stop(self) -> None:
        """Dial no more; what was sent leaves first."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        if self._task is not None:
            self._task.cancel()
        if self._current is not None:
            self._current.hang_up()

    def redial(self) -> None:
        """Drop the connection, if there is one, for a new one at once."""
        self._pause_s = 0.0
        if self._current is not None:
            self._current.hang_up()

    def hurry(self) -> None:
        """The other side has just dialed us, so it is there: no need to wait before the next try."""
        if self._timer is not None and self._current is None and not self._stopped:
            self._timer.cancel()
            self.dial()

    def up(self, link: _Dialed) -> None:
        """The other side has welcomed us."""
        self.link = link
        if self.was_refused:
            # It was welcomed before, too, and refused when it had said who it is: a pair of lines for each try.
            self._settling = self._loop.call_later(SETTLED_S, self._tell)
        else:
            self._tell()
        self.peers.host.link_up(self.replica)

    def _tell(self) -> None:
        self._told, self.was_refused, self._pause_s = True, False, DIAL_S_MIN
        log.info("linked to replica %d at %s", self.replica, self.address)

    def encrypt(self) -> None:
        """From now on, whatever the address."""
        self._relayed = True

    def refused(self) -> None:
        """The other side does not want us. That it answers at all is no reason to come again at once."""
        self._pause_s = DIAL_S_MAX
        self.was_refused = True

    def ended(self, link: _Dialed | None, why: str) -> None:
        """The connection, or the attempt, has ended."""
        if link is not self._current:
            return
        if not why:
            self._said = None
        else:
            self._failures += 1
        if self._settling is not None:
            self._settling.cancel()
        if self.link is not None:
            self.link = None
            told, self._told = self._told, False
            if self._pause_s and told:
                log.info("lost the link to replica %d at %s", self.replica, self.address)
        self._current = None
        if why and why != self._said:
            # Once per reason: a replica that is down for a day is one line, not 86,400.
            self._said = why
            level = logging.INFO if why in AWAY else logging.WARNING
            log.log(level, "no link to replica %d at %s: %s", self.replica, self.address, why)
        if self._stopped:
            return
        self._timer = self._loop.call_later(self._pause_s * (0.5 + self.peers.host.luck()), self.dial)
        self._pause_s = min(max(self._pause_s, DIAL_S_MIN) * 2, DIAL_S_MAX)

    async def _connect(self) -> None:
        identities = self.peers.credentials.identities(self.address)
        identity = identities[self._failures % len(identities)]
        link = _Dialed(self, identity)
        self._current = link
        try:
            outset = Dialing(link, identity, self.address.host, relayed=self._relayed)
            await self._loop.connect(self.address.path or (self.address.host, self.address.port), outset)
        except OSError as error:
            self.ended(link, os.strerror(error.errno) if error.errno else str(error) or "no answer")


class _Dialed(Connection):
    """A connection that we dialed: handshake, introduction, and from then on it sends, and hears that it arrived."""

    __slots__ = ("_connector", "_deadline", "_dialer", "_why", "clogged")

    def __init__(self, dialer: Dialer, identity: Identity | None) -> None:
        super().__init__(dialer.peers.outgoing, limits.HANDSHAKE_FRAME_BYTES_MAX)
        self._dialer = dialer
        self._why = CLOSED
        self._connector = Connector(Role.REPLICA, identity, os.urandom(16))
        self._deadline: asyncio.TimerHandle | None = None
        self.clogged = False
        self.got = self._challenged

    def opened(self) -> None:
        self.limit_unread(UNREAD_BYTES_MAX)
        if (raw := self.socket) is not None and dead_peers.watch(raw):
            self._look(raw)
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

    def _look(self, raw: socket.socket) -> None:
        """Whether the other machine is there."""
        if self.closed or raw.fileno() < 0:
            return
        if dead_peers.is_silent(raw):
            self._why = "its machine gives no sign of life"
            self.cut()
        else:
            asyncio.get_running_loop().call_later(dead_peers.LOOK_S, self._look, raw)

    def _too_slow(self) -> None:
        self._why = f"it did not finish the handshake within {HANDSHAKE_S:g} s"
        self.cut()

    def _challenged(self, body: bytes) -> None:
        match decode(body):
            case Challenge() | BoundChallenge() as challenge:
                try:
                    proof = self._connector.challenged(challenge)
                except NotAuthenticated as error:
                    self.send(encode(self._connector.parting(error)))
                    self.flush()
                    if isinstance(error, Relayed):
                        self._dialer.encrypt()
                        raise ProtocolError(str(error)) from None
                    raise ProtocolError("it could not prove that it knows our secret (--secret-file)") from None
                self.got = self._welcomed
                self.send(encode(proof))
            case message:
                self._refused(message)

    def _welcomed(self, body: bytes) -> None:
        match decode(body):
            case Welcome():
                assert self._deadline is not None
                self._deadline.cancel()
                self.got = self._spoke
                self._why = ""
                self.send(introductions.encode(self._dialer.peers.host.introduction(self._dialer.replica)))
                self._dialer.up(self)
            case message:
                self._refused(message)

    def _spoke(self, body: bytes) -> None:
        if body.startswith(ACKNOWLEDGES):
            self._dialer.peers.from_member(self._dialer.replica, body)
        else:
            self._refused(decode(body))

    def _refused(self, message: object) -> None:
        if isinstance(message, Rejected):
            if message.code == REMOVED:
                self._dialer.peers.host.removed(message.reason)
            if message.code == GIVEN_UP:
                self._dialer.peers.host.given_up(message.reason)
            if message.code == LATER:
                self._dialer.was_refused = True  # and the pauses grow: later may be tomorrow
                self.hang_up()
                return
            if message.code == ENCRYPT:
                self._dialer.encrypt()
            self._dialer.refused()
            raise ProtocolError(f"it refused us: {message.reason}")
        raise ProtocolError(f"it sent {type(message).__name__} where it should not")

# SPDX-License-Identifier: Apache-2.0
"""The links between replicas. Each replica dials every other one, and sends on the connection that it dialed.

So each link has one owner, which redials it (`peer_dialer.py`), and two ends never disagree about which connection
counts. A message for a link that is down or *clogged* (its send buffer is full) is dropped: Paxos resends what matters,
and a long queue would only delay newer messages. Large messages that are repeated on a timer are dropped much sooner,
once the link holds a share of the replica's room. Heartbeats and keepalives still pass then.

While its own link is down, as behind a firewall that passes only one direction, a replica introduces itself on the
connection that the peer has dialed, and sends there: it *borrows* that link. Messages may then overtake each other,
which the protocol allows. A connection's `both_ways` says that a member has dialed it, so that we may answer on it.
"""

import time
from functools import partial
from typing import Final, Protocol
lazy from asyncio import TimerHandle

from dthreading.errors import ProtocolError
from dthreading.wire.codec import encode
from dthreading.wire.framing import frame
from dthreading.wire.messages import Rejected
from dthreading.wire.sockets import dead_peers
from dthreading.wire.sockets.unix_sockets import AF_UNIX
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.clones import CloneWatch
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.introduction import Introduction, introductions
from replicas.daemon.sockets.peer_dialer import DialerHandler, PeerDialer
from replicas.daemon.sockets.pulses import LARGE_FRAME_BYTES, PULSE, PULSE_S
from replicas.paxos.messages import Accept, Accepted, Chosen, Promise
from replicas.replica.formation import FormationStatus
from replicas.replica.members.group_room import in_flight_bytes_max
from replicas.replica.members.known_peers import LATER, MET_MAX, PeerRefusal
from replicas.replica.peer_messages import Forward, PeerMessage, codec
lazy from replicas.daemon.process.log_output import LogLimiter
lazy from replicas.daemon.process.loop import Loop
lazy from replicas.daemon.sockets.credentials import Credentials

__all__ = ["Peers", "PeersHandler", "dialable"]

UNACKNOWLEDGED_MS: Final = 90_000
"""An accepted link ends when the peer's machine has acknowledged no pulse for this long.

TCP's keepalive would end it after the same time, but is not sent while data is unacknowledged.
"""


def dialable(addresses: dict[int, str]) -> dict[int, Address]:
    """Parses members' addresses, and skips invalid ones: they come from the log, so a restart would not help."""
    parsed = {}
    for replica, text in addresses.items():
        try:
            parsed[replica] = Address.parse(text)
        except BadOptions as error:
            log.error("replica %d cannot be linked to: %s (`dthreading members remove` takes it out)", replica, error)
    return parsed


def _repeated_bytes(message: PeerMessage) -> int:
    """The size of the commands in a message that is sent again while it has no effect; 0 for other messages.

    A slow peer would get a copy of these for each timeout. Accepts and parts of snapshots have their own flow control.
    """
    match message:
        case Forward(bodies=values) | Chosen(values=values):
            return sum(map(len, values))
        case Promise(entries=entries):
            return sum(len(entry.value) for entry in entries)
        case _:
            return 0


def _is_unacknowledged(connection: Connection) -> bool:
    raw = connection.socket
    if connection.closed or raw is None or raw.fileno() < 0 or raw.family == AF_UNIX:
        return False
    return dead_peers.is_silent(raw, UNACKNOWLEDGED_MS)


class PeersHandler(DialerHandler, Protocol):
    """What the links need of the daemon around them."""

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
        self._dialers: dict[int, PeerDialer] = {}
        self._incoming: dict[int, Connection] = {}
        self._clones = CloneWatch()
        self._logged_refusals: set[str] = set()
        """Each reason is logged once, since a refused peer dials again every second."""
        self._pulse_timer: TimerHandle | None = None
        """Runs only while there are links, so that a replica without peers can sleep."""
        self._backlog_bytes_max = in_flight_bytes_max(0)
        self._last_body = b""
        self._last_message: PeerMessage
        """`_last_body`, decoded: a cache of one entry. No frame is empty, so the first one sets it."""

    def set_room(self, room_bytes: int) -> None:
        """Says how many bytes of data fit the replica."""
        self._backlog_bytes_max = in_flight_bytes_max(room_bytes)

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
                dialer = PeerDialer(self, replica, address, self._loop)
                self._dialers[replica] = dialer
                dialer.dial()
        self._schedule_pulses()

    def _schedule_pulses(self) -> None:
        if self._pulse_timer is None and (self._dialers or self._incoming):
            self._pulse_timer = self._loop.call_later(PULSE_S, self._exchange_pulses)

    def _exchange_pulses(self) -> None:
        """Sends a pulse on each accepted link, and has each dialer check for those of its peer."""
        self._pulse_timer = None
        self._schedule_pulses()
        for connection in self._incoming.values():
            if _is_unacknowledged(connection):
                connection.abort()
            else:
                connection.send_now(frame(PULSE))
        now_s = self._loop.time()
        for dialer in self._dialers.values():
            dialer.check_pulses(now_s)

    @property
    def absent(self) -> set[int]:
        """The replicas that could not be dialed. One that accepts connections and is silent may only be busy."""
        return {replica for replica, dialer in self._dialers.items() if dialer.is_absent}

    def send(self, replica: int, message: PeerMessage) -> None:
        """Sends the message if there is a connection that is not clogged."""
        self.send_all([(replica, message)])

    def send_all(self, messages: list[tuple[int, PeerMessage]]) -> None:
        """Like `send`. A message that goes to several replicas in a row is encoded once."""
        framed_message = None  # the last message that was encoded; `framed` is its frame
        framed = b""
        for replica, message in messages:
            dialer = self._dialers.get(replica)
            if dialer is None or (dialer.link is not None and dialer.link.clogged):
                continue
            link = dialer.link or self._borrow_link(dialer)
            if link is None:
                continue
            is_accept = type(message) is Accept
            if not is_accept and self._is_surplus(message, link):
                continue
            if message is not framed_message:
                framed_message = message
                framed = frame(codec.encode(message))
            if len(framed) > LARGE_FRAME_BYTES:
                if dialer.link is not None:
                    dialer.link.has_large_frames = True
                link.flush()  # so that the frame is not copied into one write with others, and counts as unsent
                link.send_now(framed)
            elif is_accept:  # it has all of this iteration's proposals, so buffering saves no write
                link.send_now(framed)
            else:
                link.send_framed(framed)

    def _is_surplus(self, message: PeerMessage, link: Connection) -> bool:
        """Whether the message is large, will be repeated, and finds too much unsent on the link."""
        return link.unsent_bytes > self._backlog_bytes_max and _repeated_bytes(message) > LARGE_FRAME_BYTES

    def _borrow_link(self, dialer: PeerDialer) -> Connection | None:
        """Returns the connection that the peer has dialed, if we may send on it. Its first use introduces us."""
        incoming = self._incoming.get(dialer.replica)
        if incoming is None or incoming.closed or not incoming.both_ways:
            return None
        if dialer.borrowed is not incoming:
            introduction = self.handler.introduction(dialer.replica)
            if not introduction.cluster:  # the peer would not count us as a member, even once we are one
                return None
            dialer.borrowed = incoming
            incoming.send(introductions.encode(introduction))
        return incoming

    def send_synced(self, messages: list[tuple[int, PeerMessage]]) -> None:
        """Sends the messages that had to wait for a sync of the log.

        An acknowledgement leaves at once, on the connection that its Accept came on: when both ends send in turn, TCP
        needs no separate ACK packets.
        """
        for replica, message in messages:
            incoming = self._incoming.get(replica)
            if type(message) is Accepted and incoming is not None and incoming.both_ways and not incoming.closed:
                incoming.send_now(frame(codec.encode(message)))
            else:
                self.send(replica, message)

    def close(self) -> None:
        """Closes all links, and stops dialing."""
        if self._pulse_timer is not None:
            self._pulse_timer.cancel()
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
        replicas = set()
        for replica, connection in self._incoming.items():
            raw = connection.socket
            if connection.closed or raw is None or raw.family == AF_UNIX:
                continue
            if dead_peers.quiet_ms(raw) >= span_ms:
                replicas.add(replica)
        return replicas

    def on_connected(self, connection: Connection) -> None:
        """A replica has dialed us and authenticated; its next frame is its introduction."""
        connection.on_frame = lambda body: self._on_introduction(connection, introductions.decode(body))

    def warn(self, about: str, why: str) -> None:
        """Logs a rate-limited warning about a link."""
        self._limiter.warn(time.monotonic(), f"{about}: {why}")

    def _refuse(self, connection: Connection, refusal: PeerRefusal) -> None:
        """Tells the peer why its link is refused, and closes it. A refusal that will pass by itself is not logged."""
        if refusal.code != LATER and refusal.reason not in self._logged_refusals:
            if len(self._logged_refusals) >= MET_MAX:  # bounds the set; a reason may then be logged again
                self._logged_refusals.clear()
            self._logged_refusals.add(refusal.reason)
            self.warn(f"refused the link from {connection.peer_name}", refusal.reason)
        connection.send(encode(Rejected(*refusal)))
        connection.disconnect()

    def _on_introduction(self, connection: Connection, introduction: Introduction) -> None:
        """Handles the introduction on an accepted connection: refuses it, or makes it that peer's incoming link."""
        refusal = self.handler.introduced(introduction)
        if refusal is not None:
            self._refuse(connection, refusal)
            return
        source = introduction.replica
        former = self._incoming.get(source)
        self._incoming[source] = connection
        if former is not None and former is not connection:
            if not former.closed:
                self._clones.on_replaced(source, former.peer_name, connection.peer_name, self._loop.time())
            # The peer has dialed again, so its old connection is dead.
            former.disconnect()
        dialer = self._dialers.get(source)
        if dialer is not None:
            dialer.skip_backoff()
        connection.send(PULSE)
        self._schedule_pulses()
        is_in_group = bool(introduction.cluster)
        if is_in_group:
            connection.on_frame = partial(self.on_member_frame, source)
            connection.both_ways = True
        else:
            connection.on_frame = lambda body: self._on_unformed_message(source, codec.decode(body))

    def on_member_frame(self, source: int, body: bytes) -> None:
        """Handles a frame on a connection that is known to be that member's."""
        if len(body) > LARGE_FRAME_BYTES:  # the cache would keep two copies of it
            self.handler.on_peer_message(source, codec.decode(body))
            return
        if body != self._last_body:  # followers often send identical acknowledgements
            self._last_message = codec.decode(body)
            self._last_body = body
        self.handler.on_peer_message(source, self._last_message)

    def _on_unformed_message(self, source: int, message: PeerMessage) -> None:
        """Handles a message from a replica that is in no group. Such a replica may only report its status."""
        if not isinstance(message, FormationStatus):
            raise ProtocolError(f"{type(message).__name__} from a replica that is in no group")
        self.handler.on_peer_message(source, message)

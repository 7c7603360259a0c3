# SPDX-License-Identifier: Apache-2.0
"""Keeps the links between replicas. `Peers` has all links of one replica, and a `PeerDialer` for each outgoing one.

Each replica dials every other one, and sends on the connection that it has dialed. So each link has one owner, which
redials it, and two ends never disagree about which connection counts.

A message for a link that is down or *clogged* (its send buffer is full) is dropped. Paxos resends what matters, and a
long queue would only delay newer messages. Large messages that are repeated on a timer are dropped much sooner, once
the link holds a share of the replica's capacity. Heartbeats and keepalives still pass then.

A firewall may let only one of two replicas dial the other. So while its own link is down, a replica introduces itself
on the connection that the peer has dialed, and sends there: it *borrows* that link. Messages may then overtake each
other, which the protocol allows. A connection can be borrowed if a member has dialed it (`is_bidirectional`).

A network can also cut a link silently, by losing packets or forgetting a NAT mapping. So a dialer checks that the
peer's machine shows signs of life (`sockets.is_silent`), and that the peer's heartbeat frames, the *pulses*, arrive
(`link_protocol.py`).
"""

import asyncio
import errno
import logging
import os
import socket
import time
from collections import defaultdict, deque
from functools import partial
from typing import Final, Protocol
lazy from asyncio import TimerHandle

from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire import limits, sockets
from dthreading.wire.auth.handshake import ENCRYPT, NONCE_BYTES, Connector, Relayed
from dthreading.wire.codec import decode, encode, frame
from dthreading.wire.messages import ConnectorRole, Rejected
from dthreading.wire.sockets import AF_UNIX
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.link_protocol import (
    LARGE_FRAME_BYTES,
    PULSE,
    PULSE_S,
    Introduction,
    LinkProbe,
    LinkWatch,
    introductions,
)
from replicas.daemon.sockets.streams import binding, dial, failure_text
from replicas.paxos.messages import Accept, Accepted, Chosen, Promise
from replicas.paxos.values import Ballot
from replicas.replica.formation import FormationStatus
from replicas.replica.members.capacity import in_flight_bytes_max
from replicas.replica.members.known_peers import GIVEN_UP, INTRODUCED_MAX, LATER, REMOVED, PeerRefusal
from replicas.replica.peer_messages import Forward, PeerMessage, codec
lazy from dthreading.wire.auth.keys import Identity
lazy from replicas.daemon.process.log_output import LogLimiter
lazy from replicas.daemon.process.loop import Loop
lazy from replicas.daemon.sockets.credentials import Credentials

# --- one outgoing link

DIAL_S_MIN: Final = 0.05
"""The first pause before a link is dialed again; it doubles, with jitter, up to `DIAL_S_MAX`."""

DIAL_S_MAX: Final = 1.0
"""A replica that comes back is linked within this time. A refused connection on loopback costs 50 us."""

HANDSHAKE_CLOSED: Final = "it closed the connection during the handshake"

STABLE_S: Final = 1.0
"""A link to a peer that has refused us before is logged only after this long, since it may refuse us again."""

HANDSHAKE_S: Final = 5.0
"""The handshake's timeout. The kernel accepts connections even for a stopped process, which never answers."""

HANDSHAKE_TIMED_OUT: Final = f"it did not finish the handshake within {HANDSHAKE_S:g} s"

TLS_TIMED_OUT: Final = f"it did not finish the TLS handshake within {HANDSHAKE_S:g} s"

RESTARTING: Final = frozenset({os.strerror(errno.ECONNREFUSED), HANDSHAKE_CLOSED, TLS_TIMED_OUT})
"""The failures that are normal while a peer restarts or has not started yet. They are not logged as warnings."""

LINK_SILENT: Final = "the link was silent, although it answers new connections"

UNREAD_BYTES_MAX: Final = 8 * limits.FRAME_BYTES_MAX
"""The most that is buffered for a replica. Beyond it, messages are dropped until a quarter is left."""

PREFIX_BYTES: Final = 2
"""An encoded message begins with its number of fields and its tag, which identify its type."""

# Frames of several codecs arrive on a dialed connection, and are told apart by prefix. The values here are arbitrary.
ACCEPTED_PREFIX: Final = codec.encode(Accepted(Ballot(1, 1), upto=1, received=1, heartbeat=0))[:PREFIX_BYTES]
INTRODUCTION_PREFIX: Final = introductions.encode(Introduction("", replica=1, incarnation=b"", to=1))[:PREFIX_BYTES]


class PeersHandler(Protocol):
    """The methods of the daemon that `Peers` and its dialers call."""

    def introduction(self, to: int) -> Introduction:
        """Our introduction for the replica with the id `to`."""

    def on_removed(self, message: str) -> None:
        """A member reports that this replica was removed from the group."""

    def on_group_replaced(self, message: str) -> None:
        """A peer reports that its group has replaced ours."""

    def link_up(self, replica: int) -> None:
        """Our link to that replica is ready for messages."""

    def rng(self) -> float:
        """A random number between 0 and 1, for jitter."""

    def introduced(self, introduction: Introduction) -> PeerRefusal | None:
        """A peer has dialed us. Returns why its link is refused; None if it is accepted."""

    def on_peer_message(self, source: int, message: PeerMessage) -> None:
        """A message has arrived from the replica with the id `source`."""


class PeerDialer:
    """Keeps one outgoing link: dials, and redials with exponential backoff.

    Until `stop` it cycles through three states:

    - Connecting, from `dial`: `_connection` is the attempt.
    - Linked, from `on_welcomed`: `link` is set too. A failed attempt skips this state.
    - Pausing, from `on_ended`: both are None, and `_dial_timer` will call `dial`.

    A peer may still refuse a link after its welcome, when it has read our introduction. So if it has refused us before,
    a new link is used at once, but is not logged and does not reset the backoff until it has lasted STABLE_S.
    """

    def __init__(self, peers: Peers, replica: int, address: Address, loop: Loop) -> None:
        self.peers = peers
        self.replica = replica
        self.address = address
        self.link: _DialedConnection | None = None
        """The connection that is ready to send, once the other side has welcomed us."""
        self.borrowed: Connection | None = None
        """The peer's connection on which we have introduced ourselves since `link` was last up. `Peers` sets it."""
        self._loop = loop
        self._connection: _DialedConnection | None = None
        """The connection of the present attempt. It becomes `link` when its handshake is done."""
        self._next_pause_s = DIAL_S_MIN
        """The pause before the next attempt. It doubles with each attempt, up to DIAL_S_MAX."""
        self._dial_timer: asyncio.TimerHandle | None = None
        self._connect_task: asyncio.Task[None] | None = None
        self._stopped = False
        self.relayed = False
        """Whether a proxy or tunnel was found in between. TLS is then used, whatever the address."""
        self._failed_attempts = 0
        """Counts failed attempts, so that each is followed by one with the next identity (secret or certificate)."""
        self._last_failure = ""
        """Why the last connection or attempt ended; "" if there was none, or it ended without an error."""
        self.was_refused = False
        """Whether the peer has refused us, and no link has lasted STABLE_S since."""
        self._should_log_loss = False
        """Whether the present link was logged, and we are not closing it to `redial`."""
        self._stable_timer: asyncio.TimerHandle | None = None
        """Calls `_on_stable`, if the link to a peer that has refused us before lasts."""
        self._watch = LinkWatch(self._start_probe)

    @property
    def is_absent(self) -> bool:
        """Whether dialing has failed. A handshake that timed out does not count, since the peer may only be busy."""
        return self.link is None and self._last_failure not in {"", HANDSHAKE_TIMED_OUT, TLS_TIMED_OUT}

    def dial(self) -> None:
        """Makes one attempt. Whatever its outcome, `on_ended` schedules the next."""
        self._dial_timer = None
        if not self._stopped:
            self._connect_task = self._loop.spawn(self._connect(), f"dial replica {self.replica}")

    def stop(self) -> None:
        """Dials no more, and closes the connection after what was sent."""
        self._stopped = True
        if self._dial_timer is not None:
            self._dial_timer.cancel()
        if self._connect_task is not None:
            self._connect_task.cancel()
        self._watch.reset()
        if self._connection is not None:
            self._connection.disconnect()

    def redial(self) -> None:
        """Closes the connection, if there is one, and dials again without a pause."""
        self._next_pause_s = 0.0
        self._should_log_loss = False
        if self._connection is not None:
            self._connection.disconnect()

    def skip_backoff(self) -> None:
        """Skips the pause before the next attempt, because the peer has just dialed us, and so is up."""
        self._watch.shorten_probe()
        if self._dial_timer is not None and self._connection is None and not self._stopped:
            self._dial_timer.cancel()
            self.dial()

    def check_pulses(self, now_s: float) -> None:
        """Ends the link if it has died behind a proxy. To be called every PULSE_S."""
        link = self.link
        if link is None or link.closed:
            return
        if link.poll_input():
            self._watch.on_input()
        elif self._watch.on_silence(now_s, has_large_frames=link.has_large_frames):
            link.fail(LINK_SILENT)

    def _start_probe(self) -> LinkProbe:
        probe = LinkProbe(self.peers.outgoing, self._loop)
        probe.start(self.address, self._identity(), relayed=self.relayed)
        return probe

    def on_welcomed(self, link: _DialedConnection) -> None:
        """Makes a connection the link, once its handshake is done."""
        self.link = link
        self.borrowed = None
        if self.was_refused:
            self._stable_timer = self._loop.call_later(STABLE_S, self._on_stable)
        else:
            self._on_stable()
        self.peers.handler.link_up(self.replica)

    def _on_stable(self) -> None:
        """Logs the link and resets the backoff, once no refusal is expected any more."""
        self._should_log_loss = True
        self.was_refused = False
        self._next_pause_s = DIAL_S_MIN
        log.info("linked to replica %d at %s", self.replica, self.address)

    def on_postponed(self) -> None:
        """Notes that the peer is not ready for the link. The pauses keep growing, since that may take long."""
        self.was_refused = True

    def on_refused(self) -> None:
        """Notes that the peer has refused the link, so the next attempt comes after the longest pause."""
        self._next_pause_s = DIAL_S_MAX
        self.was_refused = True

    def on_ended(self, connection: _DialedConnection, why: str) -> None:
        """Handles the end of a connection or an attempt, and schedules the next. `why` is "" if nothing failed."""
        if connection is not self._connection:  # its end was handled already
            return
        self._forget_connection()
        if why:
            self._note_failure(why)
        else:
            self._last_failure = ""
        if not self._stopped:
            self._schedule_dial()

    def _forget_connection(self) -> None:
        self._connection = None
        self._watch.reset()
        if self._stable_timer is not None:
            self._stable_timer.cancel()
        if self.link is None:
            return
        self.link = None
        if self._should_log_loss:
            log.info("lost the link to replica %d at %s", self.replica, self.address)
        self._should_log_loss = False

    def _note_failure(self, why: str) -> None:
        self._failed_attempts += 1
        if why != self._last_failure:  # a repeated failure is logged once
            self._last_failure = why
            level = logging.INFO if why in RESTARTING else logging.WARNING
            log.log(level, "no link to replica %d at %s: %s", self.replica, self.address, why)

    def _schedule_dial(self) -> None:
        jitter = 0.5 + self.peers.handler.rng()
        self._dial_timer = self._loop.call_later(self._next_pause_s * jitter, self.dial)
        doubled_s = 2 * max(self._next_pause_s, DIAL_S_MIN)  # the pause is 0 after `redial`
        self._next_pause_s = min(doubled_s, DIAL_S_MAX)

    def _identity(self) -> Identity | None:
        identities = self.peers.credentials.identities(self.address)
        return identities[self._failed_attempts % len(identities)]

    async def _connect(self) -> None:
        """Makes one attempt to connect. The connection reports its handshake and its end by itself."""
        identity = self._identity()
        connection = _DialedConnection(self, identity)
        self._connection = connection
        try:
            await dial(self._loop, self.address, connection, identity, relayed=self.relayed)
        except OSError as error:
            self.on_ended(connection, failure_text(error))
        else:
            connection.limit_tls_handshake()  # only now, so that a slow lookup or a dead address does not count


class _DialedConnection(Connection):
    """A connection that we have dialed. After the handshake and our introduction, it carries the link's messages."""

    __slots__ = (
        "_connector", "_dialer", "_failure", "_handshake_timer", "_has_new_frames", "_incomplete_bytes", "_is_admitted",
        "_is_introduced", "clogged", "has_large_frames",
    )  # fmt: skip

    def __init__(self, dialer: PeerDialer, identity: Identity | None) -> None:
        super().__init__(dialer.peers.outgoing, limits.HANDSHAKE_FRAME_BYTES_MAX)
        self._dialer = dialer
        self._failure = HANDSHAKE_CLOSED
        """The reason to report if the connection ends now; "" if that would be no error."""
        self._connector = Connector(ConnectorRole.REPLICA, identity, os.urandom(NONCE_BYTES))
        self._handshake_timer: asyncio.TimerHandle | None = None
        self._is_introduced = False
        """Whether the peer has introduced itself on this connection, in order to borrow it."""
        self._is_admitted = False
        """Whether we have accepted that introduction, so that the peer may send more than acknowledgements."""
        self.clogged = False
        """Whether the send buffer is full, so that messages are dropped."""
        self.has_large_frames = False
        """Whether a frame of over LARGE_FRAME_BYTES was sent on it. `Peers` sets it."""
        self._has_new_frames = False
        """Whether a frame has arrived since the last `poll_input`."""
        self._incomplete_bytes = 0
        """How much of the next frame had arrived at the last `poll_input`."""
        self.on_frame = self._on_handshake_frame

    def limit_tls_handshake(self) -> None:
        """Starts the timeout of the TLS handshake, if one is under way. The socket has just been connected."""
        if self._handshake_timer is None and not self.closed:
            self._restart_handshake_timer(TLS_TIMED_OUT)

    def _restart_handshake_timer(self, failure: str) -> None:
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        self._handshake_timer = asyncio.get_running_loop().call_later(HANDSHAKE_S, self.fail, failure)

    def poll_input(self) -> bool:
        """Returns whether anything has arrived since the last call, if only a part of a large frame."""
        incomplete_bytes = self._decoder.incomplete_bytes
        has_input = self._has_new_frames or incomplete_bytes != self._incomplete_bytes
        self._has_new_frames = False
        self._incomplete_bytes = incomplete_bytes
        return has_input

    def fail(self, why: str) -> None:
        """Aborts the connection, and makes `why` the reason that is reported to the dialer."""
        self._failure = why
        self.abort()

    def opened(self) -> None:
        self.set_write_limit(UNREAD_BYTES_MAX)
        raw = self.socket
        if raw is not None and sockets.watch(raw):
            self._check_alive(raw)
        self._restart_handshake_timer(HANDSHAKE_TIMED_OUT)
        self.send(encode(self._connector.hello(binding(self._transport, "peername"))))

    def lost(self) -> None:
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()
        self._dialer.on_ended(self, self._failure)

    def broken(self, why: str) -> None:
        self._failure = why

    def pause_writing(self) -> None:
        self.clogged = True
        self._dialer.peers.warn(f"replica {self._dialer.replica} does not read", "messages to it are dropped")

    def resume_writing(self) -> None:
        self.clogged = False

    def _check_alive(self, raw: socket.socket) -> None:
        """Aborts the connection if the peer's machine is silent, and otherwise schedules the next check."""
        if self.closed or raw.fileno() < 0:
            return
        if sockets.is_silent(raw):
            self.fail("its host does not respond")
        else:
            asyncio.get_running_loop().call_later(sockets.SILENCE_POLL_S, self._check_alive, raw)

    def _on_handshake_frame(self, body: bytes) -> None:
        message = decode(body)
        if isinstance(message, Rejected):
            self._on_rejected(message)
            return
        try:
            welcome = self._connector.step(message, lambda reply: self.send(encode(reply)))
        except NotAuthenticated as error:
            self.flush()  # a ProtocolError aborts the connection, which would drop any queued reply
            if isinstance(error, Relayed):
                self._dialer.relayed = True
                raise ProtocolError(str(error)) from None
            raise ProtocolError("it could not prove that it knows our secret (--secret-file)") from None
        if welcome is not None:
            self._on_handshake_done()

    def _on_handshake_done(self) -> None:
        assert self._handshake_timer is not None
        self._handshake_timer.cancel()
        self.on_frame = self._received
        self.expect_bodies_up_to(limits.FRAME_BYTES_MAX)
        self._failure = ""
        introduction = self._dialer.peers.handler.introduction(self._dialer.replica)
        self.send(introductions.encode(introduction))
        self._dialer.on_welcomed(self)

    def _received(self, body: bytes) -> None:
        """Handles a frame after the handshake.

        The peer may always send `Accepted` or a pulse. To borrow the link for other messages, it first introduces
        itself; if we do not admit it, those are ignored. Before an introduction, any other frame must be its refusal.
        """
        peers = self._dialer.peers
        replica = self._dialer.replica
        self._has_new_frames = True
        if body == PULSE:
            return
        if body.startswith(INTRODUCTION_PREFIX):
            introduction = introductions.decode(body)
            self._is_introduced = True
            is_member = introduction.replica == replica and bool(introduction.cluster)
            self._is_admitted = is_member and peers.handler.introduced(introduction) is None
        elif self._is_admitted or body.startswith(ACCEPTED_PREFIX):
            peers.on_member_frame(replica, body)
        elif not self._is_introduced:
            message = decode(body)
            if not isinstance(message, Rejected):
                raise ProtocolError(f"it sent an unexpected {type(message).__name__}")
            self._on_rejected(message)

    def _on_rejected(self, message: Rejected) -> None:
        """Ends a connection that the peer has rejected: quietly for LATER, otherwise by raising ProtocolError."""
        if message.code == LATER:
            self._dialer.on_postponed()
            self.disconnect()
            return
        if message.code == REMOVED:
            self._dialer.peers.handler.on_removed(message.reason)
        elif message.code == GIVEN_UP:
            self._dialer.peers.handler.on_group_replaced(message.reason)
        elif message.code == ENCRYPT:
            self._dialer.relayed = True
        self._dialer.on_refused()
        raise ProtocolError(f"it refused us: {message.reason}")


# --- a member that runs twice

REPLACEMENTS: Final = 15
WITHIN_S: Final = 14.0
"""`REPLACEMENTS` replacements within this time are too fast for a single process."""

REPEAT_S: Final = 86400.0
"""How often the warning about one member is repeated."""


class CloneWatch:
    """Warns of a member that runs twice, as after its machine was cloned.

    Both processes dial this replica under the same id. Each new link replaces the other process's, which dials again at
    once. A single process replaces its own link only after it has waited for a sign of life, which takes a second or
    more. So this class counts how often each member's open link is replaced.
    """

    def __init__(self) -> None:
        self._replaced_s: defaultdict[int, deque[float]] = defaultdict(lambda: deque(maxlen=REPLACEMENTS))
        self._warning_due_s: dict[int, float] = {}

    def on_replaced(self, replica: int, former: str, new: str, now_s: float) -> None:
        """Notes that the member's link from the address `new` has replaced an open one from `former`."""
        times_s = self._replaced_s[replica]
        times_s.append(now_s)
        is_too_fast = len(times_s) == REPLACEMENTS and now_s - times_s[0] < WITHIN_S
        if is_too_fast and now_s >= self._warning_due_s.get(replica, now_s):
            self._warning_due_s[replica] = now_s + REPEAT_S
            log.warning(
                "replica %d seems to run twice: its links keep replacing each other, last from %s and %s. If its"
                " machine or data directory was copied, stop the copy at once, since two processes that vote as one"
                " member can lose data",
                replica, former, new,
            )  # fmt: skip


# --- all links of a replica

UNACKNOWLEDGED_MS: Final = 90_000
"""An accepted link ends when the peer's machine has acknowledged no pulse for this long.

TCP's keepalive would end it after the same time, but is not sent while data is unacknowledged.
"""


def parse_member_addresses(addresses: dict[int, str]) -> dict[int, Address]:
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
    """Whether the peer's machine has acknowledged nothing on this connection for `UNACKNOWLEDGED_MS`."""
    raw = connection.socket
    if connection.closed or raw is None or raw.fileno() < 0 or raw.family == AF_UNIX:
        return False
    return sockets.is_silent(raw, UNACKNOWLEDGED_MS)


class Peers:
    """All links of this replica: those that it dials and those that the others have dialed, by the other's id."""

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

    def set_capacity(self, capacity_bytes: int) -> None:
        """Says how many bytes of data fit the replica."""
        self._backlog_bytes_max = in_flight_bytes_max(capacity_bytes)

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
            if not is_accept and self._should_drop(message, link):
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

    def _should_drop(self, message: PeerMessage, link: Connection) -> bool:
        """Whether to drop the message: it is large, will be repeated, and the link has too much unsent data."""
        return link.unsent_bytes > self._backlog_bytes_max and _repeated_bytes(message) > LARGE_FRAME_BYTES

    def _borrow_link(self, dialer: PeerDialer) -> Connection | None:
        """Returns the connection that the peer has dialed, if we may send on it. Its first use introduces us."""
        incoming = self._incoming.get(dialer.replica)
        if incoming is None or incoming.closed or not incoming.is_bidirectional:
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
            if type(message) is Accepted and incoming is not None and incoming.is_bidirectional and not incoming.closed:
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
        """Redials all links once the group is formed, so that both ends of each are checked against its members."""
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
            if sockets.quiet_ms(raw) >= span_ms:
                replicas.add(replica)
        return replicas

    def on_connected(self, connection: Connection) -> None:
        """Takes over the connection of a replica that has authenticated. Its next frame is its introduction."""
        connection.on_frame = lambda body: self._on_introduction(connection, introductions.decode(body))

    def warn(self, about: str, why: str) -> None:
        """Logs a rate-limited warning about a link."""
        self._limiter.warn(time.monotonic(), f"{about}: {why}")

    def _refuse(self, connection: Connection, refusal: PeerRefusal) -> None:
        """Tells the peer why its link is refused, and closes it. A refusal that will pass by itself is not logged."""
        if refusal.code != LATER and refusal.reason not in self._logged_refusals:
            if len(self._logged_refusals) >= INTRODUCED_MAX:  # bounds the set; a reason may then be logged again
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
            connection.is_bidirectional = True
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

# SPDX-License-Identifier: Apache-2.0
"""Accepted connections: unauthenticated peers until their handshake is done, then clients, operators or other replicas.

The only place that limits what an unauthenticated peer may cost in descriptors, bytes and seconds. Clients' frames go
to the sans-IO replica unchanged; replicas' connections are handed to `Peers`.
"""

from __future__ import annotations

import itertools
import logging
import os
import time
from collections import OrderedDict
from typing import TYPE_CHECKING, Final, Protocol

from dthreading.errors import ProtocolError
from dthreading.wire import limits
from dthreading.wire.auth.handshake import HandshakeAcceptor
from dthreading.wire.auth.rights import Rights
from dthreading.wire.codec import check_ints_of_caller, decode, encode
from dthreading.wire.framing import frame
from dthreading.wire.messages import (
    COMMANDS,
    NOTICE,
    CloseAtEnd,
    ConnectorRole,
    Keepalive,
    MoveOn,
    Query,
    QueryAnswer,
    Rejected,
    Reply,
    StackReply,
    Status,
    ToClient,
    ToReplica,
    Waits,
    Welcome,
)
from dthreading.wire.sockets import dead_peers
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.tls_streams import Incoming, binding
from replicas.daemon.stack_requests import StackRequests

if TYPE_CHECKING:
    from asyncio import BufferedProtocol

    from dthreading.wire.auth.grants import Grant
    from dthreading.wire.auth.keys import Key
    from replicas.daemon.process.log_output import LogLimiter
    from replicas.daemon.sockets.credentials import Credentials

__all__ = ["Clients", "ClientsHandler"]

HANDSHAKE_S: Final = 5.0
"""From accept to the end of the handshake. An unauthenticated peer that sends nothing, or half a frame, is then
dropped.
"""

PROBE_S: Final = 15.0
"""The interval of TCP keepalive probes to a silent client: short enough for NAT mappings, long enough for ten thousand
clients. Clients probe us more often.
"""

UNREAD_BYTES_MAX: Final = 4 * limits.FRAME_BYTES_MAX
"""The most that is buffered for one client: twice the largest answer, and room for those of its other threads."""

WHY_CHARACTERS_MAX: Final = 500
"""Limits the logged reason for closing a connection, which may quote what the peer sent."""

QUERIES_MAX: Final = 64
"""The most unanswered queries of one operator: an answer may fill a frame, and one read may bring thousands of queries.
Our own commands ask one at a time.
"""

FROM_CLIENT: Final = frozenset({*COMMANDS, Keepalive, CloseAtEnd, Waits})


class ClientsHandler(Protocol):
    """What the connections need of the daemon around them."""

    def now_s(self) -> float: ...
    def on_connection_accepted(self) -> None: ...
    def welcome(self) -> Welcome: ...
    def set_client_rights(self, connection: int, rights: Rights) -> None: ...
    def on_client_message(self, connection: int, message: ToReplica, body: bytes) -> None: ...
    def client_gone(self, connection: int) -> None: ...
    def asked(self, connection: int, query: Query, body: bytes) -> None: ...
    def on_replica_connected(self, connection: Connection) -> None: ...


class Clients:
    """All accepted connections. `accept` makes one for each socket; `sweep` drops those whose handshake times out."""

    def __init__(
        self, handler: ClientsHandler, outgoing: Outgoing, credentials: Credentials, limiter: LogLimiter, most: int
    ) -> None:
        self.handler = handler
        self.outgoing = outgoing
        self.credentials = credentials
        self._limiter = limiter
        self.most = most
        self.times_full = 0
        """How often a connection came while the limit was reached."""
        self.numbers = itertools.count(1)
        # Invariant: a connection is in _all until it is lost, and in _unauthenticated (oldest first) until its
        # handshake is done. From then on a client or an operator is in _clients, by number.
        self._all: dict[_Accepted, None] = {}  # ordered, so that simulations are repeatable
        self._unauthenticated: OrderedDict[_Accepted, float] = OrderedDict()
        self._clients: dict[int, _Accepted] = {}
        self.stack_requests = StackRequests(self.send)
        self.has_expiring_grants = False
        """Whether any connection has used a grant with an expiry date."""

    def __len__(self) -> int:
        return len(self._clients)

    def accept(self) -> BufferedProtocol:
        """The protocol for a socket that was just accepted."""
        return Incoming(_Accepted(self), self.credentials)

    def send(self, number: int, message: ToClient) -> None:
        """Sends the message on that connection, if it is still open."""
        self.send_all([(number, message)])

    def send_all(self, messages: list[tuple[int, ToClient]]) -> None:
        for number, message in messages:
            connection = self._clients.get(number)
            if connection is None:
                continue
            if type(message) is QueryAnswer:
                connection.queries -= 1
            body = encode(message)
            if len(body) > limits.FRAME_BYTES_MAX:
                body = encode(_too_large(message, len(body)))
            connection.send_framed(frame(body))

    def warn(self, number: int, namespace: str, text: str) -> None:
        """Sends a warning about an object of that namespace, if the connection is open and may use the namespace."""
        connection = self._clients.get(number)
        if connection is not None and not connection.rights.forbids_namespace(namespace):
            self.send(number, QueryAnswer(NOTICE, text))

    def process(self, number: int) -> int:
        """The pid at the other end; 0 if unknown."""
        connection = self._clients.get(number)
        return 0 if connection is None else connection.process

    def rights(self, number: int) -> Rights:
        return self._clients[number].rights

    def proof(self, number: int) -> tuple[Key | None, Grant | None, str]:
        """What the connection authenticated with: the secret, the grant derived from it, and the certificate's name."""
        connection = self._clients[number]
        return connection.key, connection.grant, connection.name

    def disconnect(self, number: int, reason: str) -> None:
        """Closes the connection, and logs the reason if there is one. Later reasons only follow from the first."""
        connection = self._clients.get(number)
        if connection is not None and not connection.closed:
            if reason:
                self.complain(connection, reason)
            connection.disconnect()

    def move_on(self, reason: str) -> None:
        """Tell every client to go to another replica: this one is stopping."""
        body = encode(MoveOn(reason))
        for connection in self._clients.values():
            connection.send(body)

    def close(self) -> None:
        """End every connection."""
        for connection in list(self._all):
            connection.disconnect()

    def sweep(self) -> float | None:
        """Drops the unauthenticated peers whose time is up. Returns when to sweep again; None if no unauthenticated
        peer is left.
        """
        now = self.handler.now_s()
        while self._unauthenticated:
            connection, deadline = next(iter(self._unauthenticated.items()))
            if deadline > now:
                return deadline
            self._drop_unauthenticated(connection, f"said nothing valid within {HANDSHAKE_S:g} s")
        return None

    def grants(self) -> dict[Grant, str]:
        """The grants in use, each with the address of one of its users."""
        return {each.grant: each.peer_name for each in self._all if each.grant is not None and not each.closed}

    def end_outdated(self, now_s: float) -> bool:
        """Closes one connection whose credentials are no longer valid at the Unix time `now_s`. False: there is
        none.
        """
        return any(
            not connection.closed and connection.role is not None and self.end_if_outdated(connection, now_s)
            for connection in self._all
        )

    def end_if_outdated(self, connection: _Accepted, now_s: float) -> bool:
        """Like `end_outdated`, for this connection only."""
        keys, grant, name = self.credentials.keys, connection.grant, connection.name
        if name and self.credentials.rights(name) != connection.rights:
            why = f"what the certificate of {name!r} allows has changed"
        elif keys is None or connection.key is None:
            return False
        elif connection.key not in keys.all:
            why = "its secret was replaced"
        elif grant is not None and (grant.id in keys.revoked or grant.has_ended(now_s)):
            why = f"the grant {grant.id} {'was revoked' if grant.id in keys.revoked else 'has ended'}"
        else:
            return False
        self.complain(connection, why, logging.INFO)  # an operator intended it; a failed reconnect is a warning
        connection.disconnect()
        return True

    def complain(self, connection: Connection, why: str, level: int = logging.WARNING) -> None:
        """Logs why we close a connection."""
        why = why[:WHY_CHARACTERS_MAX]
        self._limiter.warn(self.handler.now_s(), f"ended the connection from {connection.peer_name}: {why}", level)

    # --- for the connections

    def on_connected(self, connection: _Accepted) -> None:
        self._all[connection] = None
        self._unauthenticated[connection] = self.handler.now_s() + HANDSHAKE_S
        self.handler.on_connection_accepted()
        if len(self._all) <= self.most:
            return
        # Unauthenticated peers are evicted; authenticated connections never are.
        self.times_full += 1
        oldest = next(iter(self._unauthenticated))
        if oldest is connection:
            connection.is_surplus = True  # told why if it authenticates; evicted by the next one
        else:
            self._drop_unauthenticated(oldest, f"made room: {self.most} connections are the most (--connections-max)")

    def close_if_surplus(self, connection: _Accepted) -> bool:
        """After the handshake: closes the connection if there was no room when it came, and there is still none."""
        if not connection.is_surplus or len(self._all) <= self.most:
            return False
        why = f"{self.most} connections are the most (--connections-max)"
        if connection.role is ConnectorRole.CLIENT:
            connection.send(encode(Rejected("limit", why)))
        self.complain(connection, why)
        connection.disconnect()
        return True

    def _drop_unauthenticated(self, connection: _Accepted, why: str) -> None:
        del self._unauthenticated[connection]
        self.complain(connection, why)
        connection.abort()

    def gone(self, connection: _Accepted) -> None:
        self._all.pop(connection, None)
        self._unauthenticated.pop(connection, None)
        if self._clients.pop(connection.number, None) is not None:  # operators, too: a replica may have noted one
            self.handler.client_gone(connection.number)

    def authenticated(self, connection: _Accepted) -> None:
        self._unauthenticated.pop(connection, None)
        if connection.role is ConnectorRole.REPLICA:
            self.handler.on_replica_connected(connection)
        else:
            self._clients[connection.number] = connection


def _too_large(message: ToClient, size: int) -> ToClient:
    """The error that replaces a message which does not fit a frame."""
    if isinstance(message, QueryAnswer):
        return QueryAnswer(message.number, {"error": "the answer is too large: ask for less (by name)"})
    assert isinstance(message, Reply), f"a {type(message).__name__} of {size} bytes"
    why = f"the answer takes {size} bytes, and FRAME_BYTES_MAX = {limits.FRAME_BYTES_MAX} are the most"
    return Reply(message.call_slot, message.number, int(Status.ERROR), ("limit", why, ()))


class _Accepted(Connection):
    """One accepted connection, from the first byte on."""

    __slots__ = ("_acceptor", "_clients", "grant", "is_surplus", "key", "name", "number", "queries", "rights", "role")

    def __init__(self, clients: Clients) -> None:
        super().__init__(clients.outgoing, limits.HANDSHAKE_FRAME_BYTES_MAX)
        self._clients = clients
        self._acceptor: HandshakeAcceptor | None = None
        self.number = next(clients.numbers)
        self.role: ConnectorRole | None = None
        self.key: Key | None = None
        """The secret that it authenticated with."""
        self.name = ""
        """The common name in its certificate, if it has shown one."""
        self.rights = Rights()
        self.grant: Grant | None = None
        self.is_surplus = False
        """Whether the limit was reached when it came, and there was no other unauthenticated peer to evict."""
        self.queries = 0
        """An operator's unanswered queries."""
        self.on_frame = self._handshake

    def opened(self) -> None:
        self.limit_unread(UNREAD_BYTES_MAX)
        if (raw := self.socket) is not None:
            dead_peers.watch(raw, PROBE_S)
        self._clients.on_connected(self)

    def lost(self) -> None:
        self._clients.gone(self)

    def broken(self, why: str) -> None:
        self._clients.complain(self, why)

    def pause_writing(self) -> None:
        self._clients.complain(self, f"{UNREAD_BYTES_MAX} bytes wait for it and it does not read")
        self.abort()

    def _handshake(self, body: bytes) -> None:
        acceptor = self._acceptor
        if acceptor is None:
            assert self._transport is not None
            credentials, bound = self._clients.credentials, binding(self._transport, "sockname")
            self.name = self._transport.get_extra_info("certified") or ""
            self._acceptor = acceptor = HandshakeAcceptor(
                None if self.is_own else credentials.keys,
                os.urandom(16),
                bound,
                rights=credentials.rights(self.name),
                now_s=time.time(),
            )
        answer = acceptor.step(decode(body))
        if answer is not None:
            self.send(encode(answer))
            if isinstance(answer, Rejected):
                self._clients.complain(self, answer.reason)
                self.disconnect()
            return
        self._acceptor = None
        self._welcome(acceptor)

    def _welcome(self, acceptor: HandshakeAcceptor) -> None:
        """The handshake is done."""
        clients = self._clients
        role = self.role = acceptor.role
        self.key, self.grant, self.rights = acceptor.key, acceptor.grant, acceptor.rights
        if clients.end_if_outdated(self, time.time()):  # the files have changed during the handshake
            return
        if clients.close_if_surplus(self):
            return
        self.expect_bodies_up_to(limits.FRAME_BYTES_MAX if role is ConnectorRole.REPLICA else limits.COMMAND_BYTES_MAX)
        self.send(encode(clients.handler.welcome()))
        self.on_frame = self._from_client if role is ConnectorRole.CLIENT else self._from_operator
        clients.authenticated(self)
        if role is ConnectorRole.CLIENT and acceptor.rights.namespaces:
            clients.handler.set_client_rights(self.number, acceptor.rights)
        if self.grant is not None:
            clients.has_expiring_grants = clients.has_expiring_grants or bool(self.grant.until)

    def _from_client(self, body: bytes) -> None:
        message = decode(body)
        if type(message) not in FROM_CLIENT:
            if isinstance(message, StackReply):
                self._clients.stack_requests.answered(self.number, message)
                return
            raise ProtocolError(f"{type(message).__name__} from a client")
        check_ints_of_caller(body, message)
        self._clients.handler.on_client_message(self.number, message, body)  # type: ignore[arg-type]

    def _from_operator(self, body: bytes) -> None:
        message = decode(body)
        if not isinstance(message, Query):
            raise ProtocolError(f"{type(message).__name__} from an operator")
        if self.queries >= QUERIES_MAX:
            raise ProtocolError(f"more than QUERIES_MAX = {QUERIES_MAX} queries that wait for their answers")
        self.queries += 1
        self._clients.handler.asked(self.number, message, body)

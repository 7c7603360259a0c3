# SPDX-License-Identifier: Apache-2.0
"""Lets a replica query other replicas, and itself, as an operator would.

`AdminConnection` is one such connection, on which a new replica also asks to join its group. `MemberClient` keeps a
connection to each member, for the live page.
"""

import asyncio
import itertools
import os
import socket
from collections import defaultdict
from typing import Any, Final

from dthreading.errors import DThreadingError, NotAuthenticated, ProtocolError
from dthreading.wire import limits
from dthreading.wire.admin.timeouts import MEMBER_TIMEOUT_S
from dthreading.wire.auth.handshake import NONCE_BYTES, Connector, Relayed, refusal
from dthreading.wire.auth.keys import Identity
from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import ConnectorRole, Message, MoveOn, Query, QueryAnswer, Rejected, Welcome
from replicas.daemon.process.loop import Loop
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.sockets.clients import QUERIES_MAX, Clients
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.streams import Stream, binding, dial

OWN_ANSWER_S: Final = 10.0
"""How long this replica may take to answer itself. It cannot be unreachable, but a search gets only half its time."""


class AdminConnection(Connection):
    """An operator's connection to one replica. Several queries may be in flight at once."""

    __slots__ = ("_answers", "_connector", "_handshake_over", "_in_flight", "_numbers", "_server", "_welcome", "error")

    def __init__(self, outgoing: Outgoing, identity: Identity | None, server: str) -> None:
        super().__init__(outgoing, limits.FRAME_BYTES_MAX)
        self._server = server
        self._connector = Connector(ConnectorRole.ADMIN, identity, os.urandom(NONCE_BYTES))
        self._welcome: Welcome | None = None
        self._handshake_over = asyncio.Event()
        """Set on success and on failure."""
        self._in_flight = asyncio.Semaphore(QUERIES_MAX)
        self._numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[object]] = {}
        """The awaited answers, by the number of their query."""
        self.error: DThreadingError | None = None
        """The first error that has ended the connection. All pending and later queries raise this error."""
        self.on_frame = self._received

    async def welcome(self) -> Welcome:
        """Waits for the last message of the handshake."""
        await self._handshake_over.wait()
        if self._welcome is None:
            assert self.error is not None
            raise self.error
        return self._welcome

    async def ask(self, query_name: str, *arguments: object) -> Any:
        """Sends a query, and returns its answer, whose type depends on the query."""
        await self.welcome()
        async with self._in_flight:
            if self.error is not None:
                raise self.error
            number = next(self._numbers)
            answer = asyncio.get_running_loop().create_future()
            self._answers[number] = answer
            self.send(encode(Query(number, query_name, arguments)))
            return await answer

    def opened(self) -> None:
        self.send(encode(self._connector.hello(binding(self._transport, "peername"))))

    def lost(self) -> None:
        self._fail(ProtocolError(f"{self._server} ended the connection: is it a dthreading replica?"))

    def broken(self, why: str) -> None:
        self._fail(ProtocolError(f"{self._server} is not a dthreading replica: {why}"))

    def _fail(self, error: DThreadingError) -> None:
        """Closes the connection, and fails the handshake and all pending queries."""
        if self.error is None:
            self.error = error
        self.disconnect()
        self._handshake_over.set()
        while self._answers:
            _, answer = self._answers.popitem()
            if not answer.done():
                answer.set_exception(self.error)

    def _received(self, body: bytes) -> None:
        self._on_message(decode(body))

    def _on_message(self, message: Message) -> None:
        match message:
            case Rejected() as rejected:
                self._fail(refusal(rejected, self._server))
            case _ if self._welcome is None:
                self._continue_handshake(message)
            case QueryAnswer(number=number, value=value) if number in self._answers:
                answer = self._answers.pop(number)
                if not answer.done():  # its caller may have been cancelled
                    answer.set_result(value)
            case _:
                raise ProtocolError(f"it sent an unexpected {type(message).__name__}")

    def _continue_handshake(self, message: Message) -> None:
        try:
            self._welcome = self._connector.step(message, lambda reply: self.send(encode(reply)))
        except NotAuthenticated as error:
            self._fail(error)
        if self._welcome is not None:
            self._handshake_over.set()


class _OwnConnection(AdminConnection):
    """A replica's connection to itself. It ignores the `query_keepalive` messages that a slow search sends."""

    __slots__ = ()

    def _on_message(self, message: Message) -> None:
        if not isinstance(message, MoveOn):
            super()._on_message(message)


class MemberClient:
    """Keeps one connection to each member until `close`.

    This replica is reached by a socket pair, since its advertised address may not be reachable from here.
    """

    def __init__(self, own_address: str, clients: Clients, loop: Loop) -> None:
        self._own_address = own_address
        self._clients = clients
        self._loop = loop
        self._connections: dict[str, AdminConnection] = {}
        self._dials: defaultdict[str, itertools.count[int]] = defaultdict(itertools.count)
        """Counts the connections to each member, for `_next_identity`."""
        self._relayed: set[str] = set()
        """Members whose handshake showed a relay (a proxy or tunnel) in between. They are dialed with TLS."""

    async def ask(self, server: str, query_name: str, *arguments: object) -> Any:
        """Queries the member at `server`, connecting if necessary. Returns None after any failure or timeout."""
        connection = self._connections.get(server)
        was_relayed = server in self._relayed
        is_own = server == self._own_address
        try:
            async with asyncio.timeout(OWN_ANSWER_S if is_own else MEMBER_TIMEOUT_S):
                if connection is None or connection.closed:
                    identity = self._next_identity(server)
                    connection_class = _OwnConnection if is_own else AdminConnection
                    connection = connection_class(self._clients.outgoing, identity, server)
                    self._connections[server] = connection  # before dialing, so that concurrent queries share it
                    await self._dial(server, connection, identity)
                return await connection.ask(query_name, *arguments)
        except BadOptions:  # the log has an invalid address for this member, which `parse_member_addresses` reports
            return None
        except OSError, DThreadingError:
            assert connection is not None
            connection.abort()
            connection.lost()  # fails the other queries now; if dialing failed, no transport would report the loss
        if was_relayed or not isinstance(connection.error, Relayed):
            return None
        self._relayed.add(server)
        return await self.ask(server, query_name, *arguments)

    def _next_identity(self, server: str) -> Identity | None:
        """Alternates between our secret and our certificate, since a member may accept only one of them."""
        if server == self._own_address:
            return None
        identities = self._clients.credentials.identities(Address.parse(server))
        return identities[next(self._dials[server]) % len(identities)]

    async def _dial(self, server: str, connection: AdminConnection, identity: Identity | None) -> None:
        """Connects to the member, which is this replica itself if `server` is our own address."""
        if server == self._own_address:
            server_end, client_end = socket.socketpair()
            server_end.setblocking(False)
            client_end.setblocking(False)
            # A stream registers itself with the loop, so no reference is kept here.
            Stream(self._loop, server_end, self._clients.accept(is_from_self=True))
            Stream(self._loop, client_end, connection)
        else:
            await dial(self._loop, Address.parse(server), connection, identity, relayed=server in self._relayed)

    def close(self) -> None:
        while self._connections:
            _, connection = self._connections.popitem()
            connection.abort()

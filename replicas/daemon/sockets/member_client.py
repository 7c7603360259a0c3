# SPDX-License-Identifier: Apache-2.0
"""A replica asks members, and itself, as an operator would: on connections that stay until `close`."""

from __future__ import annotations

import asyncio
import itertools
import socket
from typing import TYPE_CHECKING, Any, Final

from dthreading.errors import DThreadingError
from dthreading.wire.auth import Relayed
from replicas.daemon.settings.address import Address
from replicas.daemon.sockets.admin_connection import AdminConnection
from replicas.daemon.sockets.streams import Stream
from replicas.daemon.sockets.tls_streams import Dialing

if TYPE_CHECKING:
    from dthreading.wire.identity import Identity
    from replicas.daemon.loop import Loop
    from replicas.daemon.sockets.clients import Clients

__all__ = ["MemberClient"]

ANSWER_S: Final = 3.0
"""How long a member may take, which itself may wait a second for a program."""


class MemberClient:
    """See above. The replica is reached by a pair of sockets, since its own address may lead nowhere from here."""

    def __init__(self, own: str, clients: Clients, loop: Loop) -> None:
        self._own = own
        self._clients = clients
        self._loop = loop
        self._connections: dict[str, AdminConnection] = {}
        self._dials = itertools.count()
        self._relayed: set[str] = set()
        """Something stands before these, so they are spoken to in the clear no more."""

    async def ask(self, server: str, question: str, *arguments: Any) -> Any:
        """Its answer; None where it gives none."""
        connection = self._connections.get(server)
        if connection is not None and isinstance(connection.error, Relayed):
            self._relayed.add(server)
        try:
            async with asyncio.timeout(ANSWER_S):
                if connection is None or connection.closed:
                    identities = self._clients.credentials.identities(Address.parse(server))
                    identity = None if server == self._own else identities[next(self._dials) % len(identities)]
                    connection = AdminConnection(self._clients.outgoing, identity, server)
                    self._connections[server] = connection
                    await self._dial(server, connection, identity)
                return await connection.ask(question, *arguments)
        except (OSError, DThreadingError):
            assert connection is not None
            connection.cut()
            connection.lost()
            return None

    async def _dial(self, server: str, connection: AdminConnection, identity: Identity | None) -> None:
        if server == self._own:
            for end, protocol in zip(socket.socketpair(), (self._clients.accept(), connection), strict=True):
                end.setblocking(False)
                Stream(self._loop, self._loop.sockets, end, protocol)
        else:
            address = Address.parse(server)
            outset = Dialing(connection, identity, address.host, relayed=server in self._relayed)
            await self._loop.connect(address.path or (address.host, address.port), outset)

    def close(self) -> None:
        """End all connections."""
        while self._connections:
            self._connections.popitem()[1].cut()

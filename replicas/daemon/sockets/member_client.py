# SPDX-License-Identifier: Apache-2.0
"""A replica asks members, and itself, as an operator would: on connections that stay until `close`."""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
from typing import TYPE_CHECKING, Any, Final

from dthreading.errors import DThreadingError, NotAuthenticated
from dthreading.wire import limits
from dthreading.wire.auth import Connector, Relayed, refusal
from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import Answer, BoundChallenge, Challenge, Query, Rejected, Role, Welcome
from replicas.daemon.settings.address import Address
from replicas.daemon.sockets.clients import QUESTIONS_MAX
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.streams import Stream
from replicas.daemon.sockets.tls_streams import Outset, binding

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
        self._talks: dict[str, _Talk] = {}
        self._dials = itertools.count()
        self._relayed: set[str] = set()
        """Something stands before these, so they are spoken to in the clear no more."""

    async def ask(self, server: str, question: str, *arguments: Any) -> Any:
        """Its answer; None where it gives none."""
        talk = self._talks.get(server)
        if talk is not None and talk.is_relayed:
            self._relayed.add(server)
        try:
            async with asyncio.timeout(ANSWER_S):
                if talk is None or talk.closed:
                    identities = self._clients.credentials.identities(Address.parse(server))
                    identity = None if server == self._own else identities[next(self._dials) % len(identities)]
                    talk = self._talks[server] = _Talk(self._clients.outgoing, identity)
                    await self._dial(server, talk, identity)
                return await talk.ask(question, arguments)
        except (OSError, DThreadingError):
            assert talk is not None
            talk.cut()
            talk.lost()
            return None

    async def _dial(self, server: str, talk: _Talk, identity: Identity | None) -> None:
        if server == self._own:
            for end, protocol in zip(socket.socketpair(), (self._clients.accept(), talk), strict=True):
                end.setblocking(False)
                Stream(self._loop, self._loop.sockets, end, protocol)
        else:
            address = Address.parse(server)
            outset = Outset(talk, identity, address.host, relayed=server in self._relayed)
            await self._loop.connect(address.path or (address.host, address.port), outset)

    def close(self) -> None:
        """End all connections."""
        while self._talks:
            self._talks.popitem()[1].cut()


class _Talk(Connection):
    """One connection: the handshake, then questions side by side."""

    __slots__ = ("_answers", "_connector", "_numbers", "_room", "_settled", "is_relayed")

    def __init__(self, outgoing: Outgoing, identity: Identity | None) -> None:
        super().__init__(outgoing, limits.FRAME_BYTES_MAX)
        self._connector = Connector(Role.ADMIN, identity, os.urandom(16))
        self._settled = asyncio.Event()
        """The handshake is over, one way or the other."""
        self._room = asyncio.Semaphore(QUESTIONS_MAX)
        self._numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self.is_relayed = False
        self.got = self._heard

    async def ask(self, question: str, arguments: tuple[Any, ...]) -> Any:
        await self._settled.wait()
        async with self._room:
            if self.closed:
                return None
            number = next(self._numbers)
            answer = self._answers[number] = asyncio.get_running_loop().create_future()
            self.send(encode(Query(number, question, arguments)))
            return await answer

    def opened(self) -> None:
        self.send(encode(self._connector.hello(binding(self._transport, "peername"))))

    def lost(self) -> None:
        self._settled.set()
        for number in list(self._answers):
            self._answered(number, None)

    def broken(self, why: str) -> None:
        """The member's links tell the log of it."""

    def _answered(self, number: int, value: Any) -> None:
        answer = self._answers.pop(number, None)
        if answer is not None and not answer.done():
            answer.set_result(value)

    def _heard(self, body: bytes) -> None:
        match decode(body):
            case Challenge() | BoundChallenge() as challenge:
                try:
                    self.send(encode(self._connector.challenged(challenge)))
                except NotAuthenticated as error:
                    self._refused(error)
            case Rejected() as rejected:
                self._refused(refusal(rejected, ""))
            case Welcome() if self._connector.satisfied:
                self._settled.set()
            case Answer(number=number, value=value):
                self._answered(number, value)

    def _refused(self, error: Exception) -> None:
        self.is_relayed = isinstance(error, Relayed)
        self.cut()

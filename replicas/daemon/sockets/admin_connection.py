# SPDX-License-Identifier: Apache-2.0
"""One connection on which a replica asks another as an operator would: the handshake, then questions side by side."""

from __future__ import annotations

import asyncio
import itertools
import os
from typing import TYPE_CHECKING, Any

from dthreading.errors import DThreadingError, NotAuthenticated, ProtocolError
from dthreading.wire import limits
from dthreading.wire.auth import Connector, refusal
from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import Answer, BoundChallenge, Challenge, Query, Rejected, Role, Welcome
from replicas.daemon.sockets.clients import QUESTIONS_MAX
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.tls_streams import binding

if TYPE_CHECKING:
    from dthreading.wire.identity import Identity

__all__ = ["AdminConnection"]


class AdminConnection(Connection):
    """To the server of that name. Once it has ended, whoever waits for it gets `error`."""

    __slots__ = ("_answers", "_connector", "_numbers", "_room", "_server", "_settled", "_welcome", "error")

    def __init__(self, outgoing: Outgoing, identity: Identity | None, server: str) -> None:
        super().__init__(outgoing, limits.FRAME_BYTES_MAX)
        self._server = server
        self._connector = Connector(Role.ADMIN, identity, os.urandom(16))
        self._welcome: Welcome | None = None
        self._settled = asyncio.Event()
        """The handshake is over, one way or the other."""
        self._room = asyncio.Semaphore(QUESTIONS_MAX)
        self._numbers = itertools.count(1)
        self._answers: dict[int, asyncio.Future[Any]] = {}
        self.error: DThreadingError | None = None
        self.got = self._heard

    async def welcome(self) -> Welcome:
        """The last word of the handshake."""
        await self._settled.wait()
        if self._welcome is None:
            assert self.error is not None
            raise self.error
        return self._welcome

    async def ask(self, question: str, *arguments: Any) -> Any:
        """The answer."""
        await self.welcome()
        async with self._room:
            if self.error is not None:
                raise self.error
            number = next(self._numbers)
            answer = self._answers[number] = asyncio.get_running_loop().create_future()
            self.send(encode(Query(number, question, arguments)))
            return await answer

    def opened(self) -> None:
        self.send(encode(self._connector.hello(binding(self._transport, "peername"))))

    def lost(self) -> None:
        self._fail(ProtocolError(f"{self._server} ended the connection: is it a dthreading replica?"))

    def broken(self, why: str) -> None:
        self._fail(ProtocolError(f"{self._server} is no replica of ours: {why}"))

    def _fail(self, error: DThreadingError) -> None:
        self.error = self.error or error
        self.hang_up()
        self._settled.set()
        while self._answers:
            if not (answer := self._answers.popitem()[1]).done():
                answer.set_exception(self.error)

    def _heard(self, body: bytes) -> None:
        match decode(body):
            case Challenge() | BoundChallenge() as challenge if not self._connector.satisfied:
                try:
                    self.send(encode(self._connector.challenged(challenge)))
                except NotAuthenticated as error:
                    self.send(encode(self._connector.parting(error)))
                    self._fail(error)
            case Rejected() as rejected:
                self._fail(refusal(rejected, self._server))
            case Welcome() as welcome if self._connector.satisfied:  # or an impostor would leave the challenge out
                self._welcome = welcome
                self._settled.set()
            case Answer(number=number, value=value) if number in self._answers:
                if not (answer := self._answers.pop(number)).done():
                    answer.set_result(value)
            case message:
                raise ProtocolError(f"it said {type(message).__name__} out of turn")

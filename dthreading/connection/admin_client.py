# SPDX-License-Identifier: Apache-2.0
"""Operators' queries to one replica, each over a blocking connection with a timeout and without a session."""

from __future__ import annotations

import contextlib
import os
import socket
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dthreading.connection import embedded, resolve
from dthreading.connection.client_credentials import read_identity, read_spare, wants_certificate
from dthreading.errors import DThreadingError, GroupUnreachable, NotAllowed, NotAuthenticated, ProtocolError
from dthreading.wire.auth import Binding, Connector, Relayed, refusal
from dthreading.wire.codec import decode, encode
from dthreading.wire.framing import FrameDecoder, frame
from dthreading.wire.lazy_import import loading
from dthreading.wire.messages import (
    Answer,
    BoundChallenge,
    Challenge,
    Leader,
    Message,
    MoveOn,
    Query,
    Rejected,
    Role,
    Welcome,
)
from dthreading.wire.unix_sockets import connect, to_unix

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading.config import Settings
    from dthreading.connection.resolve import Endpoint
    from dthreading.wire.identity import Identity

__all__ = ["FINAL", "ask_any", "ask_server", "converse", "meet"]

TIMEOUT_S: Final = 5.0
"""The timeout of each socket operation: how long an operator waits for a replica that hangs."""

FINAL: Final = (NotAuthenticated, NotAllowed, ProtocolError)
"""Rejections, which are more informative than another server's being unreachable."""

M = TypeVar("M")
T = TypeVar("T")


def ask_any(settings: Settings, question: str, arguments: tuple[Any, ...]) -> Any:
    """Asks the replicas in turn until one answers.

    Raises:
        GroupUnreachable: none could be reached; gives the last reason.
        DThreadingError: a replica rejected us.

    """
    trouble: Exception | None = None
    servers = list(resolve.each(settings.servers or (embedded.server_name(),)))
    for at, server in enumerate(servers, 1):
        try:
            return ask_server(settings, server, question, arguments)
        except (OSError, DThreadingError) as error:
            if isinstance(error, _NotLeader) and error.leader and error.leader not in servers[:at]:
                servers.insert(at, error.leader)
            if not isinstance(trouble, FINAL):  # another program may have the port of one
                trouble = error
    if isinstance(trouble, FINAL):
        raise trouble
    raise GroupUnreachable(f"no replica answered: {trouble}") from trouble


def ask_server(
    settings: Settings, server: str, question: str, arguments: tuple[Any, ...], timeout_s: float = TIMEOUT_S
) -> Any:
    """Sends one query to one replica.

    Raises:
        OSError: it cannot be reached, or does not answer in time.
        DThreadingError: it rejects us, or cannot be trusted.

    """
    return converse(settings, server, lambda ask: ask(question, *arguments), timeout_s)


def converse(
    settings: Settings, server: str, speak: Callable[[Callable[..., Any]], T], timeout_s: float = TIMEOUT_S
) -> T:
    """Calls `speak` with a function that sends one query and returns its answer, all on one connection.

    Raises:
        OSError: it cannot be reached, or does not answer in time.
        DThreadingError: it rejects us, or cannot be trusted.

    """

    def converse_there(endpoint: Endpoint, identity: Identity | None) -> T:
        with _talk(endpoint, identity, Role.ADMIN, timeout_s) as (talk, _):

            def ask(question: str, *arguments: Any) -> Any:
                talk.say(Query(1, question, arguments))
                return talk.hear(Answer).value

            return speak(ask)

    return _reach(settings, server, converse_there)


def meet(settings: Settings, server: str, timeout_s: float) -> Welcome:
    """Performs only a client's handshake, and returns the `Welcome`, which names the replica's group.

    Raises:
        OSError: it cannot be reached, or does not answer in time.
        DThreadingError: it rejects us, or cannot be trusted.

    """

    def greet(endpoint: Endpoint, identity: Identity | None) -> Welcome:
        with _talk(endpoint, identity, Role.CLIENT, timeout_s) as (_, welcome):
            return welcome

    return _reach(settings, server, greet)


def _reach(settings: Settings, server: str, speak: Callable[[Endpoint, Identity | None], T]) -> T:
    """The one way to a replica, so that no way leaves out a check."""
    if settings.embedded:
        embedded.guard(server)
    troubles: list[OSError] = []
    for endpoint in resolve.endpoints(server):
        try:
            return _reach_there(settings, endpoint, speak)
        except (NotAuthenticated, NotAllowed):
            raise
        except OSError as error:  # a host may have two addresses, and one in use or within reach
            troubles.append(error)
    raise troubles[0]


def _reach_there(settings: Settings, endpoint: Endpoint, speak: Callable[[Endpoint, Identity | None], T]) -> T:
    if not endpoint.guarded:
        return speak(endpoint, read_spare(settings))
    identity = read_identity(settings)
    endpoint = endpoint._replace(sealed=wants_certificate(identity))
    try:
        return speak(endpoint, identity)
    except Relayed:
        if endpoint.encrypted:
            raise
        return speak(endpoint._replace(sealed=True), identity)


@contextlib.contextmanager
def _talk(
    endpoint: Endpoint, identity: Identity | None, role: Role, timeout_s: float
) -> Iterator[tuple[_Connection, Welcome]]:
    """A connection on which the handshake is done."""
    with socket.socket(endpoint.family, socket.SOCK_STREAM) as connection:
        connection.settimeout(timeout_s)
        connect(connection, endpoint.address)
        talk = (
            _SecureConnection(connection, endpoint, identity)
            if endpoint.encrypted
            else _Connection(connection, endpoint)
        )
        connector = Connector(role, identity, os.urandom(16))
        talk.say(connector.hello(talk.binding))
        challenge = talk.hear_challenge()
        try:
            talk.say(connector.challenged(challenge))
        except NotAuthenticated as error:
            talk.say(connector.parting(error))
            raise
        yield talk, talk.hear(Welcome)


class _NotLeader(ConnectionError):
    """Only the leader can answer, and a replica whose log is in a database cannot forward the query."""

    def __init__(self, server: str, leader: str) -> None:
        super().__init__(f"{server} does not lead")
        self.leader = leader


class _Connection:
    """Messages over a blocking socket."""

    def __init__(self, connection: socket.socket, endpoint: Endpoint) -> None:
        self._connection = connection
        self._name = endpoint.name
        self._decoder = FrameDecoder()
        self._bodies: list[bytes] = []

    @property
    def binding(self) -> Binding:
        peer = self._connection.getpeername()
        return Binding.to_address(peer) if isinstance(peer, tuple) else to_unix(self._connection)

    def say(self, message: Message) -> None:
        self._send(frame(encode(message)))

    def hear_challenge(self) -> Challenge | BoundChallenge:
        """The answer to a hello."""
        message = self._answer()
        if not isinstance(message, Challenge | BoundChallenge):
            raise ProtocolError(f"{self._name} sent {type(message).__name__} instead of a challenge")
        return message

    def hear(self, kind: type[M]) -> M:
        """The next message, which is to be of that kind."""
        message = self._answer()
        if not isinstance(message, kind):
            raise ProtocolError(f"{self._name} sent {type(message).__name__} instead of {kind.__name__}")
        return message

    def _answer(self) -> Message:
        """The next message. That the replica is stopping, which it tells all, is passed over: it may answer yet."""
        message = self._next()
        while isinstance(message, MoveOn):
            message = self._next()
        if isinstance(message, Rejected):
            raise refusal(message, self._name)
        if isinstance(message, Leader):
            raise _NotLeader(self._name, message.address)
        return message

    def _next(self) -> Message:
        while not self._bodies:
            self._bodies += self._decoder.feed(self._receive())
        return decode(self._bodies.pop(0))

    def _send(self, data: bytes) -> None:
        self._connection.sendall(data)

    def _receive(self) -> bytes:
        data = self._connection.recv(65536)
        if not data:
            raise GroupUnreachable(f"{self._name} ended the connection")
        return data


class _SecureConnection(_Connection):
    """The same, encrypted."""

    def __init__(self, connection: socket.socket, endpoint: Endpoint, identity: Identity | None) -> None:
        with loading():
            from dthreading.wire import tls_channel  # noqa: PLC0415 - brings `ssl`, which takes long

        super().__init__(connection, endpoint)
        self._channel = tls_channel.dial(identity, endpoint.host)
        self._channel.decrypt(b"")
        self._connection.sendall(self._channel.leaving())
        while not self._channel.established:
            self._channel.decrypt(super()._receive())
            self._connection.sendall(self._channel.leaving())

    @property
    def binding(self) -> Binding:
        return self._channel.binding

    def _send(self, data: bytes) -> None:
        self._connection.sendall(self._channel.encrypt(data))

    def _receive(self) -> bytes:
        return self._channel.decrypt(super()._receive())

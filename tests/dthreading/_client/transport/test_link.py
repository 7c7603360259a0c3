# SPDX-License-Identifier: Apache-2.0
"""The client's side of the handshake on a real socket, against an untrusted server."""

import errno
import os
import select
import socket
from collections.abc import Iterator
from contextlib import nullcontext
from unittest import mock
from unittest.mock import Mock

import pytest

from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.transport.link import Link
from dthreading.errors import DThreadingError, NotAuthenticated, ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.auth.handshake import Binding, HandshakeAcceptor
from dthreading.wire.auth.keys import Key, Keys
from dthreading.wire.codec import FrameDecoder, decode, encode, frame

SECRET = b"s" * 32
WELCOME = wire.Welcome("group", 1, "", ())


class UntrustedServer:
    """Accepts one connection, and sends the messages that the test gives it."""

    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            address = server.getsockname()
            self.binding = Binding.to_address(address)
            self.link = Link(Endpoint("peer", socket.AF_INET, address), Key.of(SECRET))
            self.socket, _ = server.accept()
        self.link.writable()
        self.decoder = FrameDecoder()

    def receive(self) -> object:
        bodies: list[bytes] = []
        while not bodies:
            bodies = self.decoder.feed(self.socket.recv(65536))
        return decode(bodies[0])

    def send(self, *messages: object) -> None:
        self.socket.sendall(b"".join(frame(encode(message)) for message in messages))  # type: ignore[arg-type]

    def read(self) -> list[wire.Message]:
        select.select([self.link], [], [], 10)
        return self.link.read()


@pytest.fixture
def peer() -> Iterator[UntrustedServer]:
    peer = UntrustedServer()
    yield peer
    peer.socket.close()
    peer.link.close()


def test_welcome_without_challenge_is_refused(peer: UntrustedServer) -> None:
    """A server that has not proved the secret would see all calls, and could hand out pickled items."""
    peer.receive()
    peer.send(WELCOME)
    with pytest.raises(ProtocolError, match="Welcome"):
        peer.read()
    assert peer.link.welcome is None


def test_welcome_after_failed_challenge_is_refused(peer: UntrustedServer) -> None:
    peer.receive()
    peer.send(wire.Challenge(1, b"n" * 16, b"p" * 32), WELCOME)
    with pytest.raises(NotAuthenticated):
        peer.read()
    peer.send(WELCOME)
    with pytest.raises(ProtocolError):
        peer.read()
    assert peer.link.welcome is None


def test_welcome_after_valid_challenge_is_accepted(peer: UntrustedServer) -> None:
    acceptor = HandshakeAcceptor(Keys.of(SECRET), os.urandom(16), peer.binding)
    challenge = acceptor.step(peer.receive())
    peer.send(challenge)
    assert peer.read() == []
    assert acceptor.step(peer.receive()) is None
    peer.send(WELCOME)
    assert peer.read() == []
    assert peer.link.welcome == WELCOME


def test_second_challenge_raises_protocol_error(peer: UntrustedServer) -> None:
    challenge = HandshakeAcceptor(Keys.of(SECRET), os.urandom(16), peer.binding).step(peer.receive())
    peer.send(challenge, challenge)
    with pytest.raises(ProtocolError, match="Challenge"):
        peer.read()


@pytest.mark.parametrize(
    "code", ["runtime", "value", "type", "empty", "full", "broken", "protocol", "nothing", "tasks_lost"]
)
def test_any_rejection_code_raises_dthreading_error(peer: UntrustedServer, code: str) -> None:
    """An exception of the standard library would end the service thread."""
    peer.receive()
    peer.send(wire.Rejected(code, "because"))
    with pytest.raises(DThreadingError, match="because"):
        peer.read()


@pytest.mark.parametrize("method", ["send", "recv"])
def test_timeout_error_of_signal_handler_reaches_the_caller(peer: UntrustedServer, method: str) -> None:
    """A program that limits its jobs with SIGALRM raises one, and it is an OSError."""
    peer.link.outbox.append(b"frame")
    with mock.patch.object(socket.socket, method, side_effect=TimeoutError), pytest.raises(TimeoutError):
        (peer.link.flush if method == "send" else peer.link.receive)()


@pytest.mark.parametrize("is_from_handler", [True, False])
def test_check_for_input_passes_on_only_the_timeout_of_a_signal_handler(is_from_handler: bool) -> None:
    error = TimeoutError("alarm") if is_from_handler else TimeoutError(errno.ETIMEDOUT, "timed out")
    link = Mock(socket=Mock(recv=Mock(side_effect=error)))
    with pytest.raises(TimeoutError, match="alarm") if is_from_handler else nullcontext():
        assert not Link.is_open_and_drained(link)

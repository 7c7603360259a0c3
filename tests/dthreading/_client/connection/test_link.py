# SPDX-License-Identifier: Apache-2.0
"""The client's side of the handshake on a real socket, against an untrusted server."""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Iterator

import pytest

from dthreading._client.connection.link import Link
from dthreading._client.discovery.resolve import Endpoint
from dthreading.errors import DThreadingError, NotAuthenticated, ProtocolError
from dthreading.wire import messages as wire
from dthreading.wire.auth.handshake import Acceptor, Binding
from dthreading.wire.auth.keys import Key, Keys
from dthreading.wire.codec import decode, encode
from dthreading.wire.framing import FrameDecoder, frame

SECRET = b"s" * 32
WELCOME = wire.Welcome("group", 1, "", ())


class Stranger:
    """Accepts one connection and says what it is told to."""

    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            address = server.getsockname()
            self.binding = Binding.to_address(address)
            self.link = Link(Endpoint("stranger", socket.AF_INET, address), Key.of(SECRET))
            self.socket, _ = server.accept()
        self.link.writable()
        self.decoder = FrameDecoder()

    def hear(self) -> object:
        bodies: list[bytes] = []
        while not bodies:
            bodies = self.decoder.feed(self.socket.recv(65536))
        return decode(bodies[0])

    def say(self, *messages: object) -> None:
        self.socket.sendall(b"".join(frame(encode(message)) for message in messages))  # type: ignore[arg-type]

    def read(self) -> list[wire.Message]:
        select.select([self.link], [], [], 10)
        return self.link.read()


@pytest.fixture
def stranger() -> Iterator[Stranger]:
    stranger = Stranger()
    yield stranger
    stranger.socket.close()
    stranger.link.close()


def test_welcome_without_challenge_is_refused(stranger: Stranger) -> None:
    """Whoever is welcomed without a proof would be told everything, and could hand out pickled items."""
    stranger.hear()
    stranger.say(WELCOME)
    with pytest.raises(ProtocolError, match="Welcome"):
        stranger.read()
    assert stranger.link.welcome is None


def test_welcome_after_failed_challenge_is_refused(stranger: Stranger) -> None:
    stranger.hear()
    stranger.say(wire.Challenge(1, b"n" * 16, b"p" * 32), WELCOME)
    with pytest.raises(NotAuthenticated):
        stranger.read()
    stranger.say(WELCOME)
    with pytest.raises(ProtocolError):
        stranger.read()
    assert stranger.link.welcome is None


def test_welcome_after_valid_challenge_is_accepted(stranger: Stranger) -> None:
    acceptor = Acceptor(Keys.of(SECRET), os.urandom(16), stranger.binding)
    challenge = acceptor.step(stranger.hear())
    stranger.say(challenge)
    assert stranger.read() == []
    assert acceptor.step(stranger.hear()) is None
    stranger.say(WELCOME)
    assert stranger.read() == []
    assert stranger.link.welcome == WELCOME


def test_second_challenge_raises_protocol_error(stranger: Stranger) -> None:
    challenge = Acceptor(Keys.of(SECRET), os.urandom(16), stranger.binding).step(stranger.hear())
    stranger.say(challenge, challenge)
    with pytest.raises(ProtocolError, match="Challenge"):
        stranger.read()


@pytest.mark.parametrize(
    "code", ["runtime", "value", "type", "empty", "full", "broken", "protocol", "nothing", "tasks_lost"]
)
def test_any_rejection_code_raises_dthreading_error(stranger: Stranger, code: str) -> None:
    """An error of the standard library's ended the thread that serves all calls."""
    stranger.hear()
    stranger.say(wire.Rejected(code, "because"))
    with pytest.raises(DThreadingError, match="because"):
        stranger.read()

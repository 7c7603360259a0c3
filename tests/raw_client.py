# SPDX-License-Identifier: Apache-2.0
"""A minimal client for server tests and benchmarks: a blocking socket, the handshake and frames."""

import os
import socket
from pathlib import Path
from typing import Self

from dthreading.wire.auth.handshake import UNIX, Binding, Connector
from dthreading.wire.auth.keys import Key, load_keys
from dthreading.wire.codec import FrameDecoder, decode, encode, frame
from dthreading.wire.messages import (
    Attach,
    BoundChallenge,
    Call,
    Challenge,
    ConnectorRole,
    Ended,
    Lifetime,
    Message,
    Open,
    Opened,
    Query,
    QueryAnswer,
    Rejected,
    Reply,
    Status,
    Welcome,
)

TIMEOUT_S = 20.0


class Refused(Exception):
    """The server answered Rejected."""


class Raw:
    """A connection. `say` sends, `hear` receives the next message, and `expect` the next of a given class."""

    def __init__(
        self,
        address: str,
        secret: bytes | None,
        role: ConnectorRole = ConnectorRole.CLIENT,
        timeout_s: float = TIMEOUT_S,
    ):
        self.socket = connect(address, timeout_s)
        self._decoder = FrameDecoder()
        self._came: list[bytes] = []
        self.session = 0
        self.number = 0
        self._handle = 0
        self.nonce = b""
        try:
            key = None if secret is None else Key.of(secret)
            connector = Connector(role, key, os.urandom(16))
            peer = self.socket.getpeername()
            self.say(connector.hello(Binding.to_address(peer) if isinstance(peer, tuple) else UNIX))
            self.say(connector.answer_challenge(self.expect((Challenge, BoundChallenge))))
            self.welcome = self.expect(Welcome)
        except BaseException:
            self.socket.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def say(self, *messages: Message) -> None:
        self.socket.sendall(b"".join(frame(encode(message)) for message in messages))

    def hear(self) -> Message:
        while not self._came:
            data = self.socket.recv(65536)
            if not data:
                raise EOFError("the server closed the connection")
            self._came += self._decoder.feed(data)
        message = decode(self._came.pop(0))
        if isinstance(message, Rejected):
            raise Refused(message.reason)
        return message

    def expect(self, kind):
        """Return the next message of that class, skipping others. Fail if the session ends."""
        while True:
            message = self.hear()
            if isinstance(message, kind):
                return message
            assert not isinstance(message, Ended), "the session has ended"

    def ask(self, query_name: str, *arguments: object) -> object:
        """Send an operator's query and return the answer."""
        self.number += 1
        self.say(Query(self.number, query_name, arguments))
        answer = self.expect(QueryAnswer)  # a replica that is shutting down sends a notice first
        assert answer.number == self.number
        return answer.value

    def open(self, ttl_ms: int = 10_000, namespace: str = "test", label: str = "raw") -> int:
        """Open a session and return its id."""
        self.say_open(ttl_ms, namespace, label)
        self.session = self.expect(Opened).session
        return self.session

    def say_open(self, ttl_ms: int = 10_000, namespace: str = "test", label: str = "raw") -> None:
        """Request a session without waiting for the answer."""
        self.nonce = os.urandom(16)
        self.say(Open(self.nonce, ttl_ms, namespace, label))

    def attach(self, kind: str, name: str, *arguments: object, namespace: str = "test") -> int:
        """Attach to an object and return its handle."""
        self._handle += 1
        attach = Attach(self.session, self._handle, namespace, name, kind, arguments, Lifetime.NAMED, True)
        self.say(attach)
        return self._handle

    def call(self, handle: int, operation: str, *arguments: object, call_slot: int = 0) -> object:
        """Make one call and return its result."""
        self.number += 1
        self.say(Call(self.session, call_slot, self.number, handle, operation, arguments, False))
        while True:
            reply = self.expect(Reply)
            if (reply.call_slot, reply.number) == (call_slot, self.number):
                assert reply.status == Status.OK, reply
                return reply.value


def connect(address: str, timeout_s: float = TIMEOUT_S) -> socket.socket:
    """Return a blocking socket connected to host:port or unix:/path."""
    if address.startswith("unix:"):
        sock = socket.socket(socket.AF_UNIX)
        target: object = address.removeprefix("unix:")
    else:
        host, _, port = address.rpartition(":")
        sock = socket.socket()
        target = (host, int(port))
    sock.settimeout(timeout_s)
    try:
        sock.connect(target)
    except BaseException:
        sock.close()
        raise
    if sock.family == socket.AF_INET:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def secret_in(path: Path) -> bytes:
    return load_keys(path).first.secret

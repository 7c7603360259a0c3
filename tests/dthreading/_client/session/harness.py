# SPDX-License-Identifier: Apache-2.0
"""Test harness: a sans-IO session whose server side is scripted by the test."""

from collections import deque
from typing import Any

from dthreading._client.session.calls import ACQUIRE, CallPolicy, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading.wire import codec
from dthreading.wire.codec import FrameDecoder
from dthreading.wire.messages import (
    Lifetime,
    Open,
    Opened,
    Reply,
    Resume,
    Resumed,
    Status,
)

__all__ = ["LEASE_S", "TTL_S", "Script", "completed_call", "opened", "target"]

TTL_S = 10.0
LEASE_S = TTL_S * 0.99 - 0.05


class Script:
    """A session, and the server's end of its connection."""

    def __init__(self, ttl_ms: int = 10_000) -> None:
        self.session = ClientSession(namespace="test", label="a test", ttl_ms=ttl_ms)
        self.outbox: deque[bytes] = deque()
        self.now = 1000.0

    def connect(self, nonce: bytes = b"n" * 16) -> None:
        self.outbox = deque()
        self.session.connected(self.outbox, nonce, self.now)

    def open(self) -> list[Any]:
        self.connect()
        [opening] = self.sent()
        assert isinstance(opening, Open)
        self.receive(Opened(opening.nonce, 7, opening.ttl_ms))
        return self.sent()

    def reconnect(self) -> list[Any]:
        self.session.disconnected()
        self.connect()
        assert self.sent() == [Resume(7, b"n" * 16)]
        self.receive(Resumed(7))
        return self.sent()

    def receive(self, message: Any) -> None:
        self.session.step(message, self.now)

    def sent(self) -> list[Any]:
        data = b"".join(self.outbox)
        self.outbox.clear()
        return [codec.decode(body) for body in FrameDecoder().feed(data)]

    def call(
        self, target: Target, operation: str = "acquire", *arguments: Any, policy: CallPolicy = ACQUIRE, **more: Any
    ) -> PendingCall:
        call = PendingCall(target, operation, arguments, policy, **more)
        if not self.session.begin(call):
            self.session.submit(call)
        return call


def target(name: str = "orders", lifetime: Lifetime = Lifetime.NAMED, **more: Any) -> Target:
    return Target("test", name, "Lock", (), lifetime, **more)


def opened() -> Script:
    script = Script()
    script.open()
    return script


def completed_call(
    script: Script, name: Target, call_slot: int, number: int, policy: CallPolicy = ACQUIRE
) -> PendingCall:
    call = script.call(name, policy=policy)
    assert call.call_slot is not None
    assert (call.call_slot.index, call.number) == (call_slot, number)
    script.receive(Reply(call_slot, number, Status.OK, 1))
    assert call.completed
    return call

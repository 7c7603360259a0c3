# SPDX-License-Identifier: Apache-2.0
"""Helpers for client tests: call targets, a call in its own thread, and polling for a condition."""

import queue
import threading
import time
from collections.abc import Callable
from typing import Any

from dthreading._client.session.calls import Target
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.transport.client import Client
lazy from tests.dthreading._client.fake_replica import Fake

__all__ = ["Caller", "said", "target", "until"]


def target(name: str = "orders") -> Target:
    return Target("test", name, "Lock", (), Lifetime.NAMED)


def until(condition: Callable[[], Any]) -> None:
    """Poll until `condition` is true, and fail after a timeout that is generous on any machine."""
    deadline = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.001)


class Caller(threading.Thread):
    """A thread that makes one call."""

    def __init__(self, client: Client, *arguments: Any, **more: Any) -> None:
        super().__init__(daemon=True)
        self.outcome: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._call = lambda: client.call(*arguments, **more)
        self.start()

    def run(self) -> None:
        try:
            self.outcome.put(self._call())
        except BaseException as error:
            self.outcome.put(error)

    def result(self) -> Any:
        outcome = self.outcome.get(timeout=20)
        self.join(20)
        return outcome


def said(fake: Fake, kind: type) -> list[Any]:
    return [message for message in list(fake.state.heard) if isinstance(message, kind)]

# SPDX-License-Identifier: Apache-2.0
"""An event loop whose clock the test moves, a daemon on that loop, and clients that reach it over socket pairs."""

import asyncio
import itertools
import os
import socket
import time
from collections.abc import Callable
from typing import Any

from dthreading.wire import limits
from dthreading.wire.auth.handshake import UNIX, Connector
from dthreading.wire.codec import decode, encode
from dthreading.wire.messages import (
    Attach,
    Call,
    ConnectorRole,
    Lifetime,
    Open,
    Opened,
    Query,
    QueryAnswer,
    Reply,
    Welcome,
)
from replicas.daemon.admin_queries import AdminQueries
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.page.page_server import PageService
from replicas.daemon.process.loop import Loop
from replicas.daemon.server import Daemon
from replicas.daemon.sockets.connections import Connection, Outgoing
from replicas.daemon.sockets.streams import Stream

TIMEOUT_S = 60


class ManualLoop(Loop):
    """The daemon's loop. It runs only inside these methods, and its timers fire only when the test calls `advance`."""

    now_s = 0.0

    def time(self) -> float:
        return self.now_s

    def run_ready(self) -> None:
        """Runs the callbacks that are ready, and those that they schedule in the next few iterations."""
        for _ in range(5):
            self.run_until_complete(asyncio.sleep(0))

    def advance(self, seconds: float) -> None:
        self.now_s += seconds
        self.run_ready()

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Calls a function that needs a running loop."""

        async def call() -> T:
            return function(*arguments)

        return self.run_until_complete(call())

    def until[T](self, condition: Callable[[], T]) -> T:
        """Runs the loop until the condition is true, and returns its value."""
        deadline_s = time.monotonic() + TIMEOUT_S
        self.run_ready()
        while not (value := condition()):
            assert time.monotonic() < deadline_s, "the condition is still false"
            time.sleep(0.001)
            self.run_ready()
        return value


class Client(Connection):
    """A connection that has passed the handshake. `received` has the messages that the test has not taken yet."""

    def __init__(self, loop: ManualLoop, daemon: Daemon, role: ConnectorRole) -> None:
        super().__init__(Outgoing(loop.soon), limits.FRAME_BYTES_MAX)
        self.received: list[Any] = []
        self.session = 0
        self.on_frame = lambda body: self.received.append(decode(body))
        self._loop, self._numbers = loop, itertools.count(1)
        for end, protocol in zip(socket.socketpair(), (daemon.clients.accept(), self), strict=True):
            end.setblocking(False)
            Stream(loop, end, protocol)
        connector = Connector(role, None, os.urandom(16))
        self.write(connector.hello(UNIX))
        while not isinstance(connector.step(self.take(object), self.write), Welcome):
            pass

    def write(self, message: Any) -> None:
        self.send(encode(message))

    def take[T](self, kind: type[T]) -> T:
        """Removes the first message of that type, and waits for one if necessary.

        Raises:
            ConnectionError: the daemon has closed the connection instead.

        """
        self._loop.until(lambda: self.closed or any(isinstance(message, kind) for message in self.received))
        for index, message in enumerate(self.received):
            if isinstance(message, kind):
                return self.received.pop(index)
        raise ConnectionError

    def query(self, name: str, *arguments: Any) -> Any:
        self.write(Query(next(self._numbers), name, arguments))
        return self.take(QueryAnswer).value

    def open_session(self) -> None:
        self.write(Open(os.urandom(16), 600_000, "test", "a test"))
        self.session = self.take(Opened).session

    def attach(
        self, kind: str, name: str, *arguments: Any, namespace: str = "test", lifetime: int = Lifetime.NAMED
    ) -> int:
        handle = next(self._numbers)
        self.write(Attach(self.session, handle, namespace, name, kind, arguments, int(lifetime), True))
        return handle

    def call(self, handle: int, operation: str, *arguments: Any, tell: bool = False) -> Any:
        """The reply's value. With `tell`, a call that has to wait returns too."""
        self.write(Call(self.session, next(self._numbers), 1, handle, operation, arguments, tell))
        return self.take(Reply).value

    def acquire(self, name: str, namespace: str = "test") -> Any:
        """Acquires that lock and returns the fence, or starts to wait for it."""
        return self.call(self.attach("Lock", name, namespace=namespace), "acquire", True, 1, tell=True)


class Running:
    """A started daemon with the services that answer operators. It listens nowhere."""

    def __init__(self, loop: ManualLoop, daemon: Daemon) -> None:
        self.loop, self.daemon = loop, daemon
        self.health = HealthCheck(daemon)
        self.page = PageService(daemon, self.health)
        daemon.admin = AdminQueries(daemon, self.health, self.page)
        loop.call(daemon.start)
        loop.run_ready()
        if len(daemon.options.cluster) == 1:
            while not daemon.core.machine.applied:  # until it has elected itself
                assert loop.time() < TIMEOUT_S
                loop.advance(0.125)

    def operator(self) -> Client:
        return Client(self.loop, self.daemon, ConnectorRole.ADMIN)

    def client(self) -> Client:
        """A client with a session."""
        client = Client(self.loop, self.daemon, ConnectorRole.CLIENT)
        client.open_session()
        return client

    def close(self) -> None:
        self.loop.run_ready()
        for part in (self.health, self.page, self.daemon):
            self.loop.call(part.close)
        self.loop.run_ready()

# SPDX-License-Identifier: Apache-2.0
"""A simulated client's connection: the real Dialer and Route, over a link identified by a number in messages.

The simulated network and counters in the messages provide TCP's behaviour (ordering, and a close that both sides
eventually see). The handshake takes no time, and a replica first says who the leader is; only `GreetedLine` waits for a
replica's `Welcome`.
"""

import random
import select
from collections import deque
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, NoReturn

from dthreading._client.discovery.endpoints import Route
from dthreading._client.session.core import ClientSession
from dthreading._client.transport.dialer import Dialer
from dthreading._system.nonces import FIXED_BYTES, make_nonce
from dthreading.errors import ProtocolError, from_wire
from dthreading.wire import codec, messages
from tests.faults.sim.core.kernel import Kernel
from tests.faults.sim.core.network import Network
from tests.faults.sim.group.replica import ConnectionEnded, Dialed, Greeted, ToClient, ToReplica

__all__ = ["GreetedLine", "Line"]

SEEN = {
    "did not answer within": "client: gave up a replica that did not answer",
    "has acknowledged no keepalive": "client: gave up a replica that acknowledged no keepalive",
    "closed the connection": "client: a replica ended the connection",
    "moving to the leader": "client: moved to the leader",
    "session was over": "client: had a new session before it had hung up for the former one",
}


class SimulatedFinder:
    """A stand-in for a Dialer's Finder, which resolves every name to a replica immediately."""

    hint = ""

    def __init__(self, route: Route) -> None:
        self.route = route
        self.name = ""

    def dial_at(self) -> float:
        return self.route.dial_at

    def next(self, now: float) -> tuple[str]:
        self.name = self.route.next(now)
        return (self.name,)

    def endpoint_of(self, server: str, *_: object) -> tuple[str]:
        return (server,)

    def start_group_check(self, *_: object) -> bool:
        """Return False, since a simulation has only one group."""
        return False

    def failed(self, now: float) -> None:
        self.route.failed(self.name, now)

    def succeeded(self) -> None:
        self.route.succeeded(self.name)


class SimulatedLink:
    """A stand-in for a Dialer's Link."""

    release = ""
    """By default its replica states none, so that recorded seeds keep their plain `Resume`."""
    connecting = wants_to_write = is_corrupt = catching_up = watched = False
    unsent = b""
    role = SimpleNamespace(with_service=True)

    def __init__(self, name: str, number: int, carry: Callable[[SimulatedLink, bytes | None], None]) -> None:
        self.name = self.peer = name
        self.number = number
        self.outbox: deque[bytes] = deque()
        self.inbox: list[messages.Message] = []
        self.welcome: messages.Welcome | None = None
        self.broken: str | None = None
        self.silent = False
        """Whether the replica is not told when it closes."""
        self.said = self.heard = self.written = 0
        self._carry = carry

    def read(self, *, receive: bool) -> list[messages.Message]:
        """Return the received messages, like `Link.read`."""
        assert receive
        said, self.inbox = self.inbox, []
        for message in said:
            if type(message) is messages.Rejected:
                raise from_wire(message.code, message.reason)
        return said

    def flush(self, _flags: int = 0) -> bool:
        """Send everything in the outbox."""
        while self.outbox and self.broken is None:
            self.said += 1
            self._carry(self, self.outbox.popleft()[4:])
        return True

    flush_last = flush

    def writable(self) -> NoReturn:
        """Never called, since the link never blocks."""
        raise AssertionError

    def close(self, *, at_once: bool = False) -> bool:
        """Close the link, like `Link.close`."""
        self.broken = self.broken or "this client closed it"
        if not self.silent:
            self._carry(self, None)
        return True


class RecordingDialer(Dialer):
    """The real Dialer, which also records why it drops connections."""

    def __init__(self, kernel: Kernel, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._kernel = kernel

    def drop(self, session: ClientSession | None, now: float, why: str, *, failed: bool = True) -> None:
        for part, name in SEEN.items():
            if part in why and self.current is not None:
                self._kernel.seen[name] += 1
        super().drop(session, now, why, failed=failed)


class Line:
    """A client's connection, if it has one.

    Args:
        node: the client's node in the network.
        replicas: the replicas that it was configured with, some of which may not exist.

    """

    def __init__(
        self, kernel: Kernel, network: Network, node: int, replicas: list[int], ttl_ms: int, rng: random.Random
    ) -> None:
        self._kernel = kernel
        self._network = network
        self._node = node
        self._route = Route([f"r{replica}" for replica in rng.sample(replicas, len(replicas))], rng.random)
        self._follows = rng.random() < 0.5
        """Whether it moves to the leader. Real clients always do; half of these stay, so that followers have clients.
        """
        self.machine_id = b""
        """The machine of its process; see `nonces`."""
        self.dialer = RecordingDialer(
            kernel,
            SimulatedFinder(self._route),
            ttl_ms / 1000,
            connect=self._connect,
            new_nonce=lambda: make_nonce(rng.randbytes(FIXED_BYTES), self.machine_id, node),
        )

    @property
    def link(self) -> SimulatedLink | None:
        """The connection that is in use or being opened."""
        return self.dialer.current  # type: ignore[return-value]

    @property
    def links(self) -> list[SimulatedLink]:
        """That connection, and the one to the leader that is being made beside it."""
        move: Any = self.dialer.reconnect
        return [link for link in (self.link, move and move.link) if link is not None]

    def _link_of(self, connection: int) -> SimulatedLink | None:
        """Return the link with that number, if it is open."""
        return next((link for link in self.links if link.number == connection and link.broken is None), None)

    @property
    def connection(self) -> int:
        """The number of the connection, or 0."""
        return 0 if self.link is None else self.link.number

    @property
    def replica(self) -> int:
        """The replica that it is connected to, or 0."""
        return 0 if self.link is None else int(self.link.name[1:])

    def knows(self, address: str) -> bool:
        """Return whether that server is in its list."""
        return address in self._route._servers

    def next_at(self, session: ClientSession) -> float:
        """Return when `tend` is next due."""
        return self.dialer.next_at(session)

    def tend(self, session: ClientSession, now: float) -> None:
        """Do the connection work of one iteration of the service thread."""
        self.dialer.tick(session, now)
        link = self.link
        if link is not None and link.welcome is None:
            self._welcome(link)
            self._take_in(link, session, now)

    def _welcome(self, link: SimulatedLink) -> None:
        # Here a replica's first messages carry what a Welcome would. Until they arrive, use what is already known.
        link.welcome = messages.Welcome("", int(link.name[1:]), self._route.leader, tuple(self._route._servers))

    def _take_in(self, link: SimulatedLink, session: ClientSession, now: float) -> None:
        if link is self.link:
            self.dialer.serve(session, select.POLLIN, lambda: now)
        else:
            assert self.dialer.reconnect is not None
            self.dialer.reconnect.serve(select.POLLIN)
        assert not isinstance(self.dialer.last_error, ProtocolError), self.dialer.last_error

    def _connect(self, server: str) -> SimulatedLink:
        link = SimulatedLink(server, self._kernel.fresh(), self._write)
        if self.link is not None:
            self._welcome(link)
        return link

    def drop(self, session: ClientSession, now: float, *, silently: bool = False) -> None:
        """Break the connection. If `silently`, the replica does not notice, and messages in flight still arrive."""
        if self.link is not None:
            self.link.silent = silently
            self.dialer.drop(session, now, "it broke", failed=False)

    def avoid(self, now: float) -> None:
        """Mark the current replica as unreachable, so that the next connection goes to another."""
        if self.link is not None:
            self._route.failed(self.link.name, now)

    def heard(self, message: ToClient | ConnectionEnded, session: ClientSession, now: float) -> bool:
        """Handle an incoming message. Return False if its connection is already closed."""
        link = self._link_of(message.connection)
        if link is None:
            return False
        if isinstance(message, ConnectionEnded):
            link.broken = f"{link.name} closed the connection"
        elif message.count != link.heard + 1:
            link.broken = f"something that {link.name} said is lost"
        elif link is self.link:
            link.heard += 1
            self._obey(codec.decode(message.body), session, now)
        else:
            link.heard += 1
            link.inbox.append(codec.decode(message.body))
            self._take_in(link, session, now)
        return True

    def _obey(self, message: messages.Message, session: ClientSession, now: float) -> None:
        if type(message) is messages.Leader and not self._follows:
            message = messages.Leader("")
        assert self.link is not None
        self.link.inbox.append(message)
        self._take_in(self.link, session, now)

    def flush(self) -> None:
        """Send everything that the session has queued."""
        self.dialer.flush(lambda: 0.0)

    def end(self) -> None:
        """Tell the other end that the connection is closed."""
        for link in self.links:
            self._write(link, None)

    def _write(self, link: SimulatedLink, body: bytes | None) -> None:
        said = ConnectionEnded(link.number) if body is None else ToReplica(link.number, link.said, body)
        self._say(said, int(link.name[1:]))

    def _say(self, message: ToReplica | ConnectionEnded, replica: int) -> None:
        self._network.send(self._node, replica, message, message.connection)


class GreetedLine(Line):
    """A connection that takes a round trip to make, and is never made with a replica that cannot be reached."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._follows = True

    def tend(self, session: ClientSession, now: float) -> None:
        self.dialer.tick(session, now)

    def _connect(self, server: str) -> SimulatedLink:
        link = SimulatedLink(server, self._kernel.fresh(), self._write)
        link.connecting = True
        self._network.send(self._node, int(server[1:]), Dialed(link.number), link.number)
        return link

    def heard(self, message: ToClient | ConnectionEnded | Greeted, session: ClientSession, now: float) -> bool:
        if not isinstance(message, Greeted):
            return super().heard(message, session, now)
        link = self._link_of(message.connection)
        if link is not None:
            link.connecting, link.welcome = False, message.welcome
            self._take_in(link, session, now)
        return link is not None

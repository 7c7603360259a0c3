# SPDX-License-Identifier: Apache-2.0
"""Fuzz targets for a daemon's accepted connections: unauthenticated peers, clients, operators and replicas.

They use the daemon's connection classes without sockets, in front of a group of one replica. A well-behaved
client must still be served at the end. See stateless_targets.py for the interface of a target.
"""

import asyncio
import logging
import random
from typing import Any, Final

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.auth.handshake import Binding, Connector
from dthreading.wire.auth.keys import Key, Keys
from dthreading.wire.codec import FrameDecoder, frame
from replicas.daemon.sockets.clients import HANDSHAKE_S, Clients
from replicas.daemon.sockets.connections import READ_BYTES
from replicas.daemon.sockets.credentials import Credentials
from replicas.daemon.sockets.link_protocol import Introduction, introductions
from replicas.replica.peer_messages import codec as peers
from tests.dthreading.wire.fuzzing import generators as words
from tests.replicas.replica.harness import Group

SECRET: Final = b"s" * 32
STEPS: Final = 60
CONNECTIONS_MAX: Final = 8

ADDRESS: Final = Binding.to_address(("127.0.0.1", 7450))


class _Transport:
    """The socket: keeps what was written, and whether it was closed."""

    def __init__(self) -> None:
        self.written = bytearray()
        self.closed = False
        self.protocol: Any = None

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def write(self, data: bytes) -> None:
        self.written += data

    def close(self) -> None:
        self.closed = True

    abort = close

    def set_write_buffer_limits(self, high: int, low: int) -> None:
        assert high > low > 0

    def get_write_buffer_size(self) -> int:
        return 0

    def get_extra_info(self, name: str, default: object = None) -> Any:
        return {"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 7450)}.get(name, default)


class _Daemon:
    """A daemon without its event loop: what connections need of it, and the lines that it would have logged."""

    def __init__(self) -> None:
        self.group = Group(1)
        self.group.leader()
        self.replica = self.group.replicas[1]
        self.clock_s = 1.0
        self.lines: list[str] = []
        self.clients = Clients(self, self, Credentials(Keys.of(SECRET)), self, CONNECTIONS_MAX)  # type: ignore[arg-type]

    # Outgoing: one write for each connection, at once.
    def add(self, connection: Any) -> None:
        asyncio.get_running_loop().call_soon(connection.flush)

    def flush(self) -> None:
        pass

    # LogLimiter.
    def warn(self, now_s: float, line: str, level: int = logging.WARNING) -> None:
        assert now_s == self.clock_s
        self.lines.append(line)

    # The handler, as daemon/server.py does it.
    def now_s(self) -> float:
        return self.clock_s

    def on_connection_accepted(self) -> None:
        pass

    def welcome(self) -> wire.Welcome:
        return wire.Welcome("test", 1, "r1", ("r1",))

    def on_client_message(self, connection: int, message: Any, body: bytes) -> None:
        self.replica.on_client_message(connection, message, body)

    def client_gone(self, connection: int) -> None:
        self.replica.client_gone(connection)

    def on_query(self, connection: int, query: wire.Query, body: bytes) -> None:
        self.on_client_message(connection, query, body)

    def on_replica_connected(self, connection: Any) -> None:
        def introduced(body: bytes) -> None:
            introductions.decode(body)
            connection.on_frame = lambda body: peers.decode(body) and None

        connection.on_frame = introduced

    def send_output(self) -> None:
        """Sends the replica's pending output."""
        self.group.take(1)
        for connection, messages in self.group.received.items():
            for message in messages:
                self.clients.send(connection, message)
        self.group.received.clear()
        for connection, reason in self.group.disconnected.items():
            self.clients.disconnect(connection, reason)
        self.group.disconnected.clear()


class _Remote:
    """The other end of one connection."""

    def __init__(self, daemon: _Daemon, rng: random.Random, role: wire.ConnectorRole) -> None:
        self.daemon = daemon
        self.rng = rng
        self.connector = Connector(role, Key.of(SECRET), rng.randbytes(16))
        self.role = role
        self.transport = _Transport()
        self.transport.set_protocol(daemon.clients.accept())
        self.decoder = FrameDecoder()
        self.frames = 0
        self.transport.protocol.connection_made(self.transport)

    def send(self, data: bytes) -> None:
        """Delivers the bytes in random chunks, until the daemon closes the connection."""
        while data and not self.transport.closed:
            size = min(len(data), self.rng.choice((1, 3, 4, 5, 40, READ_BYTES)) if len(data) < 5000 else READ_BYTES)
            self.transport.protocol.get_buffer(-1)[:size] = data[:size]
            self.transport.protocol.buffer_updated(size)
            data = data[size:]

    def say(self, body: bytes) -> None:
        self.frames += 1
        self.send(frame(body or b"\0"))

    async def hear(self) -> list[Any]:
        self.daemon.send_output()
        await asyncio.sleep(0)  # runs the flush that was scheduled
        said = [codec.decode(body) for body in self.decoder.feed(bytes(self.transport.written))]
        self.transport.written.clear()
        return said

    async def shake_hands(self) -> None:
        self.say(codec.encode(self.connector.hello(ADDRESS)))
        for message in await self.hear():
            if isinstance(message, wire.BoundChallenge):
                self.say(codec.encode(self.connector.answer_challenge(message)))

    async def misbehave(self) -> None:
        rng = self.rng
        match rng.randrange(6):
            case 0:
                await self.shake_hands()
            case 1:
                self.send(rng.randbytes(rng.choice((1, 4, 9, 200))))
            case 2:
                self.send(rng.choice((0, 4097, 2**24, 2**24 + 1, 2**32 - 1)).to_bytes(4, "big"))
            case 3 if self.role is wire.ConnectorRole.REPLICA:
                body = introductions.encode(words.message(rng, Introduction))
                self.say(body if rng.random() < 0.7 else words.body(rng, peers._checks.table))
            case 3 if self.role is wire.ConnectorRole.ADMIN:
                name = rng.choice(("status", "locks", "sessions", "delete", "members", "", "x"))
                self.say(codec.encode(wire.Query(words.integer(rng), name, words.plain(rng, 1) and ("a", "b"))))
            case _:
                self.say(words.body(rng, dict(codec.TAGS)))

    def leave(self) -> None:
        self.transport.protocol.connection_lost(None)


async def _run_case(rng: random.Random) -> int:
    daemon = _Daemon()
    honest = _Remote(daemon, rng, wire.ConnectorRole.CLIENT)
    await honest.shake_hands()
    await honest.hear()
    honest.say(codec.encode(wire.Open(b"honest", 10_000, "n", "l")))
    opened = next(message for message in await honest.hear() if isinstance(message, wire.Opened))
    remotes: list[_Remote] = []
    frames = 0
    for _ in range(STEPS):
        if len(remotes) < 2 * CONNECTIONS_MAX and rng.random() < 0.4:
            remotes.append(_Remote(daemon, rng, rng.choice(list(wire.ConnectorRole))))
        if remotes:
            await rng.choice(remotes).misbehave()
            daemon.send_output()
        if rng.random() < 0.05:
            daemon.clock_s += rng.choice((0.1, HANDSHAKE_S))
            daemon.clients.sweep()
        for remote in [remote for remote in remotes if remote.transport.closed or rng.random() < 0.01]:
            frames += remote.frames
            remote.leave()
            remotes.remove(remote)
        assert len(daemon.clients._unauthenticated) <= CONNECTIONS_MAX
    honest.say(codec.encode(wire.Keepalive(opened.session, 1)))
    heard = await honest.hear()
    daemon.group.pass_ms(100)
    heard += await honest.hear()
    assert not honest.transport.closed
    assert wire.Alive(opened.session, 1) in heard, "the honest client is not served any more"
    for remote in (*remotes, honest):
        remote.leave()
    assert not daemon.clients._all
    assert not daemon.clients._unauthenticated
    assert len(daemon.clients) == 0
    assert daemon.replica.clients.connections == ()
    return frames + sum(remote.frames for remote in remotes)


def doors(rng: random.Random) -> int:
    """Arbitrary bytes on many connections."""
    return asyncio.run(_run_case(rng))


DOORS: Final = {"doors": doors}

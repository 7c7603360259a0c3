# SPDX-License-Identifier: Apache-2.0
"""Connections through a relay: a forwarded port, or another process that has taken a replica's port.

These cases run on one machine; the system tests with several machines cover the rest.
"""

import asyncio
import contextlib
import select
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from dthreading._client.discovery import admin_client
from dthreading._client.session.calls import ACQUIRE, RELEASE, Target
from dthreading._client.settings.config import Settings
from dthreading._client.transport.client import Client
from dthreading.wire.auth import tls_channel
from dthreading.wire.messages import Lifetime
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets.connections import Connection, Outgoing, shared_buffer
from replicas.daemon.sockets.streams import Incoming, SecureStream
from replicas.daemon.startup.start_mode import load_credentials
from tests.cluster import Cluster
from tests.replicas.daemon.certificate_authority import Authority

LOCK = Target("test", "orders", "Lock", (), Lifetime.NAMED)


class Relay:
    """Listens on a port of its own and passes each connection on to another address."""

    def __init__(self, target: str) -> None:
        host, _, port = target.rpartition(":")
        self._target = (host, int(port))
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.carried = bytearray()
        """The bytes that clients have sent through it."""
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def _accept(self) -> None:
        while not self._stopping.is_set():
            if select.select([self._listener], [], [], 0.05)[0]:
                came, _ = self._listener.accept()
                self._threads.append(threading.Thread(target=self._pass_on, args=(came,)))
                self._threads[-1].start()

    def _pass_on(self, came: socket.socket) -> None:
        with came, socket.create_connection(self._target) as goes, contextlib.suppress(OSError):
            while not self._stopping.is_set():
                for source in select.select([came, goes], [], [], 0.05)[0]:
                    data = source.recv(65536)
                    if not data:
                        return
                    if source is came:
                        self.carried += data
                    (goes if source is came else came).sendall(data)

    def close(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join(20)
        self._listener.close()


@pytest.fixture(scope="module")
def one() -> Iterator[Cluster]:
    with Cluster(1, memory=True) as cluster:
        yield cluster


@pytest.fixture
def relay(one: Cluster) -> Iterator[Relay]:
    relay = Relay(one.nodes[0].address)
    yield relay
    relay.close()


def settings(one: Cluster, server: str, **more: Any) -> Settings:
    return Settings(servers=(server,), namespace="test", secret=one.secret_file, **more)


def test_connection_through_forwarded_port_is_encrypted(one: Cluster, relay: Relay) -> None:
    """The client detects the relay, and uses TLS from then on."""
    client = Client(settings(one, relay.address))
    try:
        for _ in range(20):
            answer = client.call(LOCK, "acquire", (True, 1), ACQUIRE)
            client.call(LOCK, "release", (answer.value,), RELEASE)
        assert answer.value
        assert b"acquire" not in relay.carried
        assert b"orders" not in relay.carried
    finally:
        client.close()
    one.until(lambda: "reconnects with TLS" in one.nodes[0].log_text())


PROGRAM = """
import dthreading, dthreading.queue

items = dthreading.queue.Queue(name="items")
item = bytes(range(256)) * 20_000
items.put(item)
assert items.get() == item
"""


def test_large_item_round_trips_through_forwarded_port(one: Cluster, relay: Relay) -> None:
    """The item spans many TLS records in both directions."""
    environment = one.client_environment(DTHREADING_SERVERS=relay.address)
    subprocess.run([sys.executable, "-W", "error", "-c", PROGRAM], env=environment, check=True, timeout=60)


def test_admin_query_works_through_forwarded_port(one: Cluster, relay: Relay) -> None:
    assert admin_client.ask_any(settings(one, relay.address), "status", ())["role"] == "leader"


class MemoryTransport(asyncio.Transport):
    """The transport of an accepted connection, without a socket."""

    def __init__(self, protocol: asyncio.BufferedProtocol) -> None:
        super().__init__()
        self._protocol = protocol
        self.written = b""
        self.is_aborted = False
        protocol.connection_made(self)

    def receive(self, data: bytes) -> None:
        shared_buffer[: len(data)] = data
        self._protocol.buffer_updated(len(data))

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def write(self, data: Any) -> None:
        self.written += data

    def abort(self) -> None:
        self.is_aborted = True


@pytest.mark.parametrize("replaced", ["nothing", "secret", "names"])
def test_certificate_replaced_during_tls_handshake_ends_only_that_connection(tmp_path: Path, replaced: str) -> None:
    arguments = [f"--data-dir={tmp_path / 'data'}", f"--secret-file={tmp_path / 'secret'}"]
    if replaced == "names":  # a change of any of these files reloads the issued certificate
        authority = Authority(tmp_path)
        (tmp_path / "names").touch(0o600)
        (tmp_path / "names").write_text("name=replica role=peer\n")
        files = {"cert": authority.issue("replica"), "ca": authority.file, "names": tmp_path / "names"}
        arguments += [f"--tls-{name}={path}" for name, path in files.items()]
    credentials = load_credentials(parse(arguments, {}))
    transport = MemoryTransport(Incoming(Connection(Outgoing(lambda _: None), 100), credentials))
    client = tls_channel.dial(None, "localhost")
    client.decrypt(b"")
    transport.receive(client.pending_output())
    client.decrypt(transport.written)

    if replaced == "secret":
        (tmp_path / "secret").write_text(f"{'1' * 64}\n\n")
    elif replaced == "names":
        (tmp_path / "names").write_text("name=replica role=peer\nname=other role=peer\n")
    has_changed = replaced != "nothing"
    assert bool(credentials.reload()) == has_changed
    transport.receive(client.pending_output())
    assert transport.is_aborted == has_changed


def test_tls_layer_passes_on_flow_control_in_both_directions() -> None:
    """Every connection between hosts has this layer, and would otherwise buffer without a limit."""
    connection, stream = mock.Mock(Connection), mock.Mock(asyncio.Transport)
    layer = SecureStream(connection, stream, tls_channel.dial(None, "localhost"))
    layer.set_write_buffer_limits(high=8, low=2)
    layer.pause_writing()
    layer.pause_reading()
    layer.resume_writing()
    layer.resume_reading()
    call = mock.call
    assert connection.mock_calls == [call.pause_writing(), call.resume_writing()]
    assert stream.mock_calls == [call.set_write_buffer_limits(8, 2), call.pause_reading(), call.resume_reading()]


def test_connection_is_told_why_tls_has_failed_so_that_it_can_log_that() -> None:
    connection, stream = mock.Mock(Connection), mock.Mock(asyncio.Transport)
    channel = tls_channel.dial(None, "localhost")
    channel.decrypt(b"")
    layer = SecureStream(connection, stream, channel)
    data = b"HTTP/1.1 400 Bad Request\r\n\r\n"
    layer.get_buffer(-1)[: len(data)] = data
    layer.buffer_updated(len(data))
    ((why,), _) = connection.broken.call_args
    assert "TLS" in why
    connection.abort.assert_called_once()

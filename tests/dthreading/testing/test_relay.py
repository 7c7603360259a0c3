# SPDX-License-Identifier: Apache-2.0
"""The TCP proxy between a test's networks."""

import contextlib
import socket
import time

import pytest

from dthreading.testing.relay import Relay


@contextlib.contextmanager
def relayed(connect):
    """A relay, and a connection to it."""
    with (
        contextlib.closing(Relay(socket.create_server(("127.0.0.1", 0)), connect)) as relay,
        socket.create_connection(("127.0.0.1", relay.port)) as client,
    ):
        yield relay, client


@pytest.fixture
def ends():
    near, server = socket.socketpair()
    with near, server, relayed(lambda: near) as (relay, client):
        yield client, relay, server


def test_answer_arrives_after_client_has_shut_down_its_side(ends):
    client, _, server = ends
    client.sendall(b"request")
    client.shutdown(socket.SHUT_WR)
    assert server.recv(100, socket.MSG_WAITALL) == b"request"
    server.sendall(b"answer")
    server.shutdown(socket.SHUT_WR)
    assert client.recv(100, socket.MSG_WAITALL) == b"answer"


def test_close_ends_open_connection_on_both_sides(ends):
    client, relay, server = ends
    client.sendall(b"x")
    assert server.recv(1) == b"x"
    relay.close()
    assert (client.recv(1), server.recv(1)) == (b"", b"")


def test_client_is_disconnected_if_server_refuses():
    def refuse():
        raise ConnectionRefusedError

    with relayed(refuse) as (_, client):
        assert client.recv(1) == b""


def test_idle_connection_outlasts_default_socket_timeout(request):
    request.addfinalizer(lambda: socket.setdefaulttimeout(None))
    socket.setdefaulttimeout(0.05)
    near, server = socket.socketpair()
    with near, server, relayed(lambda: near) as (_, client):
        time.sleep(0.2)
        for sender, receiver in ((client, server), (server, client)):
            receiver.settimeout(None)
            sender.sendall(b"x")
            assert receiver.recv(1) == b"x"

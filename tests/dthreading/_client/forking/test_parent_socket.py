# SPDX-License-Identifier: Apache-2.0
"""The socket between a process and its forked descendants: idle connections, other users, deadlines and turns."""

import contextlib
import copy
import os
import socket
import sys

import pytest

from dthreading._client.forking import parent_socket
from dthreading._client.forking.parent_socket import IDLE_MAX, ParentSocket
from dthreading.errors import GroupUnreachable
from dthreading.wire.sockets import Peer

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs Unix sockets")
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs abstract sockets")
outside_linux = pytest.mark.skipif(sys.platform == "linux", reason="concerns sockets with a path")


@pytest.fixture
def server():
    with contextlib.closing(ParentSocket(bytes.upper)) as made:
        yield made


@pytest.fixture
def connect(server):
    """Makes a connection that the server has accepted, and that sends nothing."""
    with contextlib.ExitStack() as stack:

        def connect():
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.connect(server.parent.address)
            server.serve()
            return connection

        yield connect


def test_idle_connections_delay_no_request(server, connect, background):
    idle = [connect() for _ in range(IDLE_MAX)]
    child = background(server.parent.ask, b"key")
    server.serve()
    server.serve()
    assert child.result() == b"KEY"
    assert idle[0].recv(1) == b""
    with pytest.raises(BlockingIOError):
        idle[1].recv(1, socket.MSG_DONTWAIT)


def test_idle_connection_is_closed_at_its_deadline(server, connect, monkeypatch):
    idle = connect()
    monkeypatch.setattr(parent_socket, "REQUEST_S", 0)
    server.serve()
    assert idle.recv(1) == b""


@on_linux
def test_connection_of_other_user_is_closed(server, connect, monkeypatch):
    server._users = (1000,) * 3
    monkeypatch.setattr(parent_socket, "peer_of", lambda _: Peer(1, 1001))
    assert connect().recv(1) == b""


def test_descendant_connects_again_when_it_gets_no_answer(server, background):
    answers = [b"second", b""]
    server._answer = lambda _: answers.pop()
    child = background(server.parent.ask, b"key")
    while answers:
        server.serve()
    assert child.result() == b"second"


def test_listener_of_other_user_is_not_sent_the_key(server):
    keys = []
    server._answer = lambda key: keys.append(key) or b"?"
    assert server.parent._replace(user=os.geteuid() + 1).ask(b"key") is None
    server.serve()
    server.serve()
    assert keys == [b""]


def test_request_to_stopped_parent_raises_at_its_deadline(server, monkeypatch):
    monkeypatch.setattr(parent_socket, "WAIT_S", 0.02)
    with pytest.raises(GroupUnreachable, match=r"has not handed over .* within 0\.02 s: is that process stopped\?$"):
        server.parent.ask(b"key")


def test_turn_excludes_other_descendant_until_its_deadline(server, monkeypatch):
    monkeypatch.setattr(parent_socket, "WAIT_S", 0.02)
    mutex = server.parent.mutex
    other = copy.copy(mutex)  # as another process has inherited it
    with mutex.hold(), mutex.hold(), pytest.raises(GroupUnreachable, match="another"), other.hold():
        pass


@outside_linux
def test_refusal_by_running_parent_is_not_taken_for_its_end(server, monkeypatch):
    """macOS refuses connections while the backlog is full."""
    monkeypatch.setattr(parent_socket, "WAIT_S", 0.02)
    server._listener.close()
    with pytest.raises(GroupUnreachable, match="has not handed over"):
        server.parent.ask(b"key")


@outside_linux
def test_descendant_that_may_not_enter_the_folder_raises(server, monkeypatch):
    def refuse(_):
        raise PermissionError

    monkeypatch.setattr(parent_socket, "_open_folder", refuse)
    with pytest.raises(GroupUnreachable, match="another user"):
        server.parent.ask(b"key")


@outside_linux
def test_turn_removes_its_file(server, monkeypatch, tmp_path):
    monkeypatch.setattr(parent_socket, "BASE", str(tmp_path))
    with server.parent.mutex.hold():
        (file,) = tmp_path.iterdir()
    assert not file.exists()


@on_linux
def test_address_of_past_turn_blocks_nobody(server, monkeypatch):
    monkeypatch.setattr(parent_socket, "WAIT_S", 0.02)
    with server.parent.mutex.hold():
        seen = server.parent.mutex._next_turn[:]
    with socket.socket(socket.AF_UNIX) as stranger:
        stranger.bind(b"\0dthreading-turn-" + seen.hex().encode())
        with server.parent.mutex.hold():
            assert server.parent.mutex._next_turn[:] != seen

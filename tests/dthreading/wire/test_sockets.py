# SPDX-License-Identifier: Apache-2.0
"""Unix sockets with long paths, and the credentials of their other end."""

import os
import socket
import sys

import pytest

from dthreading.wire import sockets
from dthreading.wire.auth.handshake import UNIX, UNIX_OF_OTHER_USER
from dthreading.wire.sockets import Peer, bindable_path, connect, peer_of, to_unix

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc and SO_PEERCRED")


def test_short_path_is_used_as_it_is():
    with bindable_path("/run/shop/socket") as name:
        assert name == "/run/shop/socket"


@pytest.mark.parametrize("folder", ["a" * 200, "ä" * 50], ids=["long", "long in bytes"])
def test_socket_with_long_path_is_bound_in_place_and_reached(tmp_path, folder):
    path = tmp_path / folder / "socket"
    path.parent.mkdir()
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        with bindable_path(str(path)) as name:
            server.bind(name)
        server.listen()
        connect(client, str(path))
        assert path.is_socket()
        assert peer_of(client) == Peer(os.getpid(), os.geteuid())


def test_tcp_socket_has_no_peer():
    with socket.socket() as sock:
        assert peer_of(sock) is None


@pytest.mark.parametrize(
    ("user", "listener", "expected"),
    [(1000, 1000, UNIX), (1000, 0, UNIX), (0, 1000, UNIX), (1000, 1001, UNIX_OF_OTHER_USER)],
)
def test_binding_tells_when_another_ordinary_user_listens(monkeypatch, user, listener, expected):
    monkeypatch.setattr(os, "geteuid", lambda: user)
    monkeypatch.setattr(sockets, "peer_of", lambda _: Peer(1, listener))
    with socket.socket(socket.AF_UNIX) as sock:
        assert to_unix(sock) == expected

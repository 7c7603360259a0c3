# SPDX-License-Identifier: Apache-2.0
"""Admin queries to a replica that is stopping, or to a port that another program has taken."""

import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from client_fake import SECRET

from dthreading._client.discovery import admin_client
from dthreading._client.settings.config import Settings
from dthreading.errors import GroupUnreachable, ProtocolError
from dthreading.wire.auth.handshake import Binding, HandshakeAcceptor
from dthreading.wire.auth.keys import Keys
from dthreading.wire.codec import FrameDecoder, decode, encode, frame
from dthreading.wire.messages import MoveOn, Query, QueryAnswer, Welcome
from tests.dthreading._client.foreign_server import ForeignServer


@pytest.fixture
def stopping() -> Iterator[Any]:
    """`stopping(*messages)` returns the address of a replica that sends these in reply to a query, and disconnects."""
    threads = []

    def serve(listener: socket.socket, messages: tuple[Any, ...]) -> None:
        connection, _ = listener.accept()
        decoder, acceptor = (
            FrameDecoder(),
            HandshakeAcceptor(Keys.of(SECRET), os.urandom(16), Binding.to_address(listener.getsockname())),
        )
        with listener, connection:
            while True:
                for body in decoder.feed(connection.recv(65536)):
                    message = decode(body)
                    if isinstance(message, Query):
                        connection.sendall(b"".join(frame(encode(message)) for message in messages))
                        return
                    reply = acceptor.step(message) or Welcome("fake", 1, "", ())
                    connection.sendall(frame(encode(reply)))

    def start(*messages: Any) -> str:
        listener = socket.create_server(("127.0.0.1", 0))
        threads.append(threading.Thread(target=serve, args=(listener, messages)))
        threads[-1].start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    yield start
    for thread in threads:
        thread.join(20)


def test_ask_server_accepts_answer_after_move_on(stopping: Any, secret_file: Path) -> None:
    """A stopping replica sends MoveOn to operators too, and the answer may follow that."""
    server = stopping(MoveOn("stopping"), QueryAnswer(1, {"replica": 1}))
    assert admin_client.ask_server(Settings(servers=("one",), secret=secret_file), server, "status", ()) == {
        "replica": 1
    }


def test_ask_server_raises_unreachable_if_replica_stops_unanswered(stopping: Any, secret_file: Path) -> None:
    """It is not a ProtocolError, so the next replica is asked."""
    with pytest.raises(GroupUnreachable, match="ended the connection"):
        admin_client.ask_server(
            Settings(servers=("one",), secret=secret_file), stopping(MoveOn("stopping")), "status", ()
        )


def test_query_skips_foreign_server(stopping: Any, secret_file: Path) -> None:
    """`dthreading.delete` and the commands query in this way."""
    other = ForeignServer("a web server")
    try:
        servers = other.address, stopping(QueryAnswer(1, "an answer"))
        assert (
            admin_client.ask_any(Settings(servers=servers, namespace="", secret=secret_file), "status", ())
            == "an answer"
        )
        with pytest.raises(ProtocolError):
            admin_client.ask_any(Settings(servers=(other.address,), namespace="", secret=secret_file), "status", ())
    finally:
        other.stop()

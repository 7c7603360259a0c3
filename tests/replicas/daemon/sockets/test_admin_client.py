# SPDX-License-Identifier: Apache-2.0
"""A replica's queries to other replicas and to itself."""

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dthreading.wire.admin.timeouts import MEMBER_TIMEOUT_S
from dthreading.wire.auth.handshake import Relayed
from dthreading.wire.codec import encode, frame
from dthreading.wire.messages import Rejected, Welcome
from dthreading.wire.sockets import bindable_path
from replicas.daemon.settings.address import ADDRESS_BYTES_MAX
from replicas.daemon.sockets import admin_client
from replicas.daemon.sockets.admin_client import MemberClient
from replicas.daemon.sockets.clients import QUERIES_MAX
from replicas.daemon.sockets.streams import Server
from tests.replicas.daemon.harness import ManualLoop, Running

OWN = "unix:/own"


@pytest.fixture
def members(running: Running) -> Iterator[MemberClient]:
    with contextlib.closing(MemberClient(OWN, running.daemon.clients, running.loop)) as made:
        yield made


@pytest.fixture
def listening(tmp_path: Path) -> Iterator[socket.socket]:
    """The socket of the member `other`."""
    with bindable_path(f"{tmp_path}/other") as name, socket.create_server(name, family=socket.AF_UNIX) as made:
        yield made


@pytest.fixture
def other(tmp_path: Path) -> str:
    return f"unix:{tmp_path}/other"


def ask(loop: ManualLoop, members: MemberClient, server: str, *query: Any) -> Any:
    task = loop.create_task(members.ask(server, *query))
    loop.until(task.done)
    return task.result()


def test_own_replica_is_asked_over_one_connection(running: Running, members: MemberClient) -> None:
    assert [ask(running.loop, members, OWN, "status")["role"] for _ in range(2)] == ["leader"] * 2
    assert len(running.daemon.clients) == 1
    members.close()
    running.loop.until(lambda: not len(running.daemon.clients))


def test_own_replica_with_long_path_is_asked(running: Running) -> None:
    """The embedded group's address may be longer than that of a member."""
    own = "unix:/" + "x" * ADDRESS_BYTES_MAX
    with contextlib.closing(MemberClient(own, running.daemon.clients, running.loop)) as members:
        assert ask(running.loop, members, own, "status")["role"] == "leader"


def test_other_member_is_dialed(running: Running, members: MemberClient, listening: socket.socket, other: str) -> None:
    with contextlib.closing(Server(running.loop, listening, running.daemon.clients.accept, 1)):
        assert ask(running.loop, members, other, "status")["role"] == "leader"


def test_concurrent_queries_over_limit_get_their_own_answers(running: Running, members: MemberClient) -> None:
    running.client().acquire("orders")
    parts = ["orders", "stock"] * QUERIES_MAX
    tasks = [running.loop.create_task(members.ask(OWN, "locks", part)) for part in parts]
    answers = running.loop.run_until_complete(asyncio.gather(*tasks))
    assert [len(answer) for answer in answers] == [1, 0] * QUERIES_MAX


def test_closed_connection_gives_none_and_is_reopened(loop: ManualLoop, members: MemberClient) -> None:
    assert ask(loop, members, OWN, "no such query") is None
    assert ask(loop, members, OWN, "status") is not None


def test_absent_member_gives_none(loop: ManualLoop, members: MemberClient, other: str) -> None:
    assert ask(loop, members, other, "status") is None


def test_member_with_invalid_address_gives_none(loop: ManualLoop, members: MemberClient) -> None:
    assert ask(loop, members, "nonsense", "status") is None


def test_each_member_is_tried_with_each_identity(
    running: Running, members: MemberClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(type(running.daemon.credentials), "identities", lambda *_: ["secret", "certificate"])
    tried = [members._next_identity(server) for server in ["unix:/first", "unix:/second"] * 2]
    assert tried == ["secret", "secret", "certificate", "certificate"]


@pytest.mark.usefixtures("listening")
def test_silent_member_gives_none_after_timeout(loop: ManualLoop, members: MemberClient, other: str) -> None:
    task = loop.create_task(members.ask(other, "status"))
    loop.run_ready()
    assert not task.done()
    loop.advance(MEMBER_TIMEOUT_S)
    assert task.result() is None


@pytest.mark.parametrize(
    "data",
    [b"HTTP/1.1 400 Bad Request\r\n", frame(encode(Rejected("limit", "full"))), frame(encode(Welcome("g", 2, "", ())))],
    ids=["other protocol", "rejected", "welcome without challenge"],
)
def test_failed_handshake_gives_none(
    loop: ManualLoop, members: MemberClient, listening: socket.socket, other: str, data: bytes
) -> None:
    task = loop.create_task(members.ask(other, "status"))
    loop.run_ready()
    with listening.accept()[0] as accepted:
        accepted.sendall(data)
        loop.until(task.done)
    assert task.result() is None


def test_member_behind_a_relay_is_asked_again_with_tls_at_once(
    running: Running, members: MemberClient, listening: socket.socket, other: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_dial, attempts = admin_client.dial, []

    async def dial(loop: Any, address: Any, connection: Any, identity: Any, *, relayed: bool) -> None:
        attempts.append(relayed)
        if relayed:
            await real_dial(loop, address, connection, identity, relayed=False)
        else:
            connection._fail(Relayed("there is a relay in between"))

    monkeypatch.setattr(admin_client, "dial", dial)
    with contextlib.closing(Server(running.loop, listening, running.daemon.clients.accept, 1)):
        assert ask(running.loop, members, other, "status")["role"] == "leader"
    assert attempts == [False, True]

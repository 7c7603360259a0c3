# SPDX-License-Identifier: Apache-2.0
"""A client at a follower moves to the leader only over a connection that is already made."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from client_fake import Fake, State

from dthreading._client.discovery import endpoints
from dthreading._client.session.calls import READ
from dthreading._client.transport.client import Client
from dthreading._client.transport.dialer import ReconnectToLeader
from dthreading.wire.messages import Leader, Open, Resume
from tests.call_helpers import said, target, until
from tests.dthreading._client.foreign_server import ForeignServer

MakeClient = Callable[..., Client]


@pytest.fixture
def moves(monkeypatch: pytest.MonkeyPatch) -> list[ReconnectToLeader]:
    """The moves that have been begun."""
    begun: list[ReconnectToLeader] = []
    begin = ReconnectToLeader.__init__

    def record(move: ReconnectToLeader, *arguments: Any) -> None:
        begin(move, *arguments)
        begun.append(move)

    monkeypatch.setattr(ReconnectToLeader, "__init__", record)
    return begun


@pytest.fixture
def leader(fake: Fake) -> Iterator[Fake]:
    made = Fake(fake.state)
    made.leader = made.address
    yield made
    made.stop()


@pytest.fixture(params=["nobody", "silent", "a web server", "deposed", "of another group", "without a name"])
def no_leader(
    request: pytest.FixtureRequest, fake: Fake, nobody: str, monkeypatch: pytest.MonkeyPatch
) -> Iterator[str]:
    """An address that a follower may name as the leader's, where no session can be served."""
    server: Fake | ForeignServer
    if request.param == "nobody":
        yield nobody
        return
    if request.param == "without a name":
        monkeypatch.setattr("dthreading._client.discovery.resolve.endpoints", lambda _: 1 / 0)
        yield "leader.invalid:7450"
        return
    if request.param == "deposed":
        server = Fake(fake.state)
    elif request.param == "of another group":
        server = Fake(State())
        server.state.cluster, server.leader = "another", server.address
    else:
        server = ForeignServer(request.param)
    yield server.address
    server.stop()


def echo(client: Client) -> None:
    assert client.call(target(), "echo", (1,), READ).value == (1,)


def test_client_stays_at_follower_when_move_fails(
    fake: Fake, make_client: MakeClient, no_leader: str, moves: list[ReconnectToLeader]
) -> None:
    client = make_client(fake)
    echo(client)
    dialer = client._service.dialer
    link = dialer.link
    fake.say(Leader(no_leader))
    until(lambda: moves)
    echo(client)
    until(lambda: dialer.reconnect is None)
    echo(client)
    assert moves[0].failure
    until(lambda: moves[0].link is None or moves[0].link.fileno() < 0)  # it is closed just after it is forgotten
    assert dialer.link is link
    assert dialer.last_error is None


def test_session_opens_on_first_connection_when_move_fails(
    fake: Fake, make_client: MakeClient, no_leader: str, moves: list[ReconnectToLeader]
) -> None:
    fake.leader = no_leader
    client = make_client(fake, patience=20.0)
    echo(client)
    assert moves[0].failure
    assert client._service.dialer.link is not None
    assert client._service.dialer.link.name == fake.address
    assert len(said(fake, Open)) == 1
    assert not said(fake, Resume)


def test_session_moves_onto_connection_that_was_made_first(
    fake: Fake, leader: Fake, make_client: MakeClient, moves: list[ReconnectToLeader]
) -> None:
    client = make_client(fake)
    echo(client)
    fake.say(Leader(leader.address))
    until(lambda: moves and moves[-1].link is not None and client._service.dialer.link is moves[-1].link)
    echo(client)
    assert len(fake.state.sessions) == 1


def test_client_moves_once_leader_is_reachable_again(
    fake: Fake, leader: Fake, make_client: MakeClient, moves: list[ReconnectToLeader], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The follower names the leader only once, and by a host name. Nothing else wakes the service thread in time."""
    monkeypatch.setattr(endpoints, "AVOID_S", 0.001)
    name = leader.address.replace("127.0.0.1", "localhost")
    leader.leader = ""
    client = make_client(fake, lease=3600.0)
    echo(client)
    fake.say(Leader(name))
    until(lambda: moves and moves[0].failure)
    leader.leader = name

    def has_moved() -> bool:
        return (link := client._service.dialer.link) is not None and link.peer == leader.address

    until(has_moved)
    echo(client)


def test_exiting_client_does_not_move(
    fake: Fake, leader: Fake, make_client: MakeClient, moves: list[ReconnectToLeader]
) -> None:
    """Its session ends with the connection, while daemon threads may still hold locks."""
    client = make_client(fake)
    echo(client)
    client.say_goodbye()
    fake.say(Leader(leader.address))
    until(lambda: client._service.dialer._route.leader)
    echo(client)
    assert not moves

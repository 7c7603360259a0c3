# SPDX-License-Identifier: Apache-2.0
"""A replica's address is served by something else: another program, another group or a half-dead machine."""

import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from client_fake import Fake, State

from dthreading._client.session.calls import ACQUIRE, READ
from dthreading._client.transport.client import Client
from dthreading.errors import GroupUnreachable, NotAuthenticated, ProtocolError, WrongGroup
from dthreading.wire.messages import Close, Resume
from tests.call_helpers import Caller, said, target, until
from tests.dthreading._client.foreign_server import SORTS, ForeignServer

MakeClient = Callable[..., Client]


@pytest.fixture
def foreign() -> Iterator[Callable[[str], ForeignServer]]:
    made: list[ForeignServer] = []

    def make(sort: str) -> ForeignServer:
        made.append(ForeignServer(sort))
        return made[-1]

    yield make
    for one in made:
        one.stop()


@pytest.mark.parametrize("sort", [*SORTS, "one that speaks first", "silent"])
def test_client_skips_foreign_server(
    fake: Fake, make_client: MakeClient, foreign: Any, sort: str, caplog: pytest.LogCaptureFixture
) -> None:
    other = foreign(sort)
    client = make_client(other, fake)
    with caplog.at_level(logging.WARNING, "dthreading"):
        assert client.call(target(), "acquire", (True, 1), ACQUIRE).value == 1
    assert other.connections == 1
    assert len(caplog.records) <= 1


def test_only_foreign_servers_raises_protocol_error(make_client: MakeClient, foreign: Any) -> None:
    """Waiting would not help."""
    with pytest.raises(ProtocolError, match="does not answer like a dthreading replica"):
        make_client(foreign("a web server"), foreign("an echo")).call(target(), "acquire", (True, 1), ACQUIRE)


def test_call_waits_for_down_replica_despite_foreign_server(
    fake: Fake, make_client: MakeClient, foreign: Any, nobody: str, caplog: pytest.LogCaptureFixture
) -> None:
    """The foreign server is logged once, however often it is dialed."""
    other = foreign("a web server")
    client = make_client(other, nobody, lease=1.0)
    with caplog.at_level(logging.WARNING, "dthreading"):
        waiter = Caller(client, target(), "acquire", (True, 1), ACQUIRE)
        with pytest.raises(GroupUnreachable):
            client.call(target(), "echo", (), READ)
        until(lambda: other.connections > 2)
    assert [
        "like a dthreading replica" in one.getMessage()
        for one in caplog.records
        if "has answered for" not in one.getMessage()
    ] == [True]
    assert waiter.is_alive()
    client._service.dialer._route.set_members([fake.address])
    assert waiter.result().value == 1


def test_wrong_secret_raises_although_one_replica_is_down(
    fake: Fake, make_client: MakeClient, secret_file: Any, nobody: str
) -> None:
    secret_file.write_text("77" * 32)
    with pytest.raises(NotAuthenticated):
        make_client(nobody, fake).call(target(), "acquire", (True, 1), ACQUIRE)


@pytest.fixture
def second() -> Iterator[Fake]:
    """A replica of another group."""
    other = Fake(State())
    other.state.cluster = "another"
    yield other
    other.stop()


def goes_away(fake: Fake, client: Client) -> None:
    """Makes the replica stop answering, until the client has noticed that for a whole lease."""
    session = client._service.session
    assert session is not None
    fake.deaf = True
    until(lambda: session.over)


@pytest.mark.parametrize("secret", [None, bytes([7] * 32)], ids=["the same secret", "another secret"])
def test_call_keeps_waiting_if_one_address_is_another_group(
    fake: Fake, second: Fake, make_client: MakeClient, secret: bytes | None, caplog: pytest.LogCaptureFixture
) -> None:
    second.secret = secret or second.secret
    client = make_client(fake, second, lease=1.0)
    client.call(target(), "echo", (), READ)
    with caplog.at_level(logging.WARNING, "dthreading"):
        goes_away(fake, client)
        waiter, met = Caller(client, target(), "acquire", (True, 1), ACQUIRE), second.connections
        until(lambda: second.connections > met + 2 or not waiter.is_alive())
        fake.deaf = False
        assert waiter.result().value == 1
        until(lambda: any(second.address in record.getMessage() for record in list(caplog.records)))


def test_call_keeps_waiting_if_first_contact_has_other_secret(
    fake: Fake, second: Fake, make_client: MakeClient
) -> None:
    fake.deaf = second.deaf = True
    second.secret = bytes([7] * 32)
    client = make_client(fake, second, lease=1.0)
    waiter = Caller(client, target(), "acquire", (True, 1), ACQUIRE)
    until(lambda: client._service.dialer._route.was_unreachable(second.address))
    second.deaf = False
    until(lambda: isinstance(client._service.dialer.last_error, NotAuthenticated))
    met = second.connections
    until(lambda: second.connections > met + 2 or not waiter.is_alive())
    fake.deaf = False
    assert waiter.result().value == 1


def test_call_raises_wrong_group_if_all_addresses_are_another_group(fake: Fake, make_client: MakeClient) -> None:
    client = make_client(fake, lease=1.0)
    client.call(target(), "echo", (), READ)
    goes_away(fake, client)
    fake.state.cluster, fake.deaf = "another", False
    with pytest.raises(WrongGroup):
        client.call(target(), "acquire", (True, 1), ACQUIRE)


# --- a group that was restored from ours ---


def test_restored_group_gets_new_session_and_old_holds_are_invalid(fake: Fake, make_client: MakeClient) -> None:
    """The restored group may know the session but not all of its calls, and may assign its id again."""
    client = make_client(fake, lease=600.0)
    former = client.call(target(), "acquire", (True, 1), ACQUIRE).session
    fake.state.cluster, fake.state.next_session = "fake.restored", fake.state.next_session - 1
    fake.cut()
    until(lambda: not client.holds_are_valid(former))
    assert client.call(target(), "acquire", (True, 1), ACQUIRE).session != former
    assert [close.session for close in said(fake, Close)] == [former, former]
    assert not client.holds_are_valid(former)
    assert client.cluster == "fake.restored"


def test_client_prefers_live_group_to_restored_copy(fake: Fake, second: Fake, make_client: MakeClient) -> None:
    """The copy listens at a former member's address, and the client knows the other members only from the group."""
    second.state.cluster, second.members = "fake", (second.address, fake.address)
    fake.leader, fake.members = fake.address, second.members
    client = make_client(second, lease=600.0)
    client.call(target(), "echo", (), READ)
    second.state.cluster, second.members = "fake.copy", (second.address,)
    second.cut()
    until(lambda: isinstance(client._service.dialer.last_error, WrongGroup) or said(fake, Resume))
    client.call(target(), "echo", (), READ)
    assert client.cluster == "fake"


def test_lost_session_names_the_restore(fake: Fake, make_client: MakeClient) -> None:
    client = make_client(fake, lease=600.0)
    client.call(target(), "acquire", (True, 1), ACQUIRE)
    former = client._service.session
    fake.state.cluster = "fake.restored"
    fake.cut()
    until(lambda: former.why_over)
    assert "restored" in former.why_over
    new = client.call(target(), "acquire", (True, 1), ACQUIRE).session
    assert client.why_ended(former.id) == former.why_over
    assert "restored" not in client.why_ended(new)


def test_second_restore_raises_wrong_group_with_advice_to_restart(fake: Fake, make_client: MakeClient) -> None:
    """Two groups that were restored from the same one may assign the same session ids."""
    fake.state.cluster = "fake.first"
    client = make_client(fake, lease=1.0)
    client.call(target(), "echo", (), READ)
    goes_away(fake, client)
    fake.state.cluster, fake.deaf = "fake.second", False
    with pytest.raises(WrongGroup, match="second restore, restart"):
        client.call(target(), "acquire", (True, 1), ACQUIRE)

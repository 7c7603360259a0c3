# SPDX-License-Identifier: Apache-2.0
"""The client table: routing replies to connections, and keeping commands that are not yet applied for resending."""

from dthreading.wire.messages import Attach
from replicas.replica.clients.client_table import ClientTable
from tests.replicas.replica.harness import Group


def test_pending_commands_stay_ordered_until_applied() -> None:
    client_table = ClientTable()
    assert client_table.add(b"attach", 1)
    assert client_table.add(b"call", 1)
    assert list(client_table.pending) == [b"attach", b"call"]
    assert client_table.pop_applied(b"attach")[0] == 1
    assert list(client_table.pending) == [b"call"]
    assert client_table.link(1).pending == 1


def test_duplicate_pending_command_moves_to_newest_connection() -> None:
    """A reconnected client sends the same bytes, which are proposed once and answered on the new connection."""
    client_table = ClientTable()
    client_table.add(b"resume", 1)
    assert not client_table.add(b"resume", 2)
    assert client_table.link(1).pending == 0
    assert client_table.pop_applied(b"resume")[0] == 2


def test_commands_stay_pending_after_disconnect() -> None:
    client_table = ClientTable()
    client_table.add(b"call", 1)
    assert client_table.remove_connection(1) is not None
    assert list(client_table.pending) == [b"call"]
    assert client_table.pop_applied(b"call")[0] is None
    assert client_table.remove_connection(1) is None


def test_open_is_answered_on_newest_connection() -> None:
    client_table = ClientTable()
    client_table.record_open(1, b"n")
    client_table.record_open(2, b"n")
    assert client_table.take_opener(b"n") == 2
    assert client_table.take_opener(b"n") is None
    assert client_table.take_opener(b"other") is None


def test_old_disconnect_keeps_open_of_newer_connection() -> None:
    """A reconnected client repeats its Open, and its old connection may end at any time."""
    client_table = ClientTable()
    client_table.record_open(1, b"n")
    client_table.record_open(2, b"n")
    client_table.remove_connection(1)
    assert client_table.take_opener(b"n") == 2


def test_disconnect_drops_pending_opens() -> None:
    """Otherwise the closed connection could be bound to a session and never be removed."""
    client_table = ClientTable()
    client_table.record_open(1, b"first")
    client_table.record_open(1, b"second")
    client_table.remove_connection(1)
    assert client_table.take_opener(b"first") is None
    assert client_table.take_opener(b"second") is None


def test_rebound_session_survives_old_disconnect() -> None:
    client_table = ClientTable()
    assert client_table.bind(1, 7) is None
    assert client_table.bind(2, 7) == 1
    client_table.remove_connection(1)
    assert client_table.connection(7) == 2
    client_table.unbind_session(7)
    assert client_table.connection(7) is None
    assert client_table.link(2).session is None
    assert client_table.sessions == ()


def test_connection_may_be_paused_only_while_it_is_open_and_its_process_runs() -> None:
    """The last messages of a process that has exited must be read before its session ends."""
    group = Group(1)
    session = group.open(group.leader(), 7)
    clients = group.replicas[1].clients
    assert [(clients.session_at(one), clients.may_pause(one)) for one in (7, 8)] == [(session, True), (None, False)]
    clients.note_exit(session)
    assert not clients.may_pause(7)


def test_connection_that_gets_another_session_forgets_its_first_and_the_handles_of_that() -> None:
    table = ClientTable()
    table.bind(7, 1)
    table.link(7).new_handles.add(Attach(1, 1, "test", "x", "Lock", (), 0, True))
    table.bind(7, 2)
    assert (table.sessions, table.link(7).new_handles.attaches) == ((2,), {})


def test_session_that_is_bound_to_its_connection_again_has_no_former_one() -> None:
    """Otherwise a copy of its `Resume` would end that connection."""
    table = ClientTable()
    assert [table.bind(1, 7), table.bind(1, 7)] == [None, None]


def test_table_is_empty_only_without_connections_and_commands() -> None:
    table = ClientTable()
    assert table.is_empty
    table.add(b"call", 1)
    table.remove_connection(1)
    assert not table.is_empty

# SPDX-License-Identifier: Apache-2.0
"""The client table: routing replies to connections, and keeping commands that are not yet applied for resending."""

from __future__ import annotations

from replicas.replica.clients.client_table import ClientTable


def test_pending_commands_stay_ordered_until_applied() -> None:
    hosting = ClientTable()
    assert hosting.add(b"attach", 1)
    assert hosting.add(b"call", 1)
    assert list(hosting.pending) == [b"attach", b"call"]
    assert hosting.applied(b"attach")[0] == 1
    assert list(hosting.pending) == [b"call"]
    assert hosting.link(1).pending == 1


def test_duplicate_pending_command_moves_to_newest_connection() -> None:
    """A client that came back sends the same bytes; they are proposed once, and answered where it is now."""
    hosting = ClientTable()
    hosting.add(b"resume", 1)
    assert not hosting.add(b"resume", 2)
    assert hosting.link(1).pending == 0
    assert hosting.applied(b"resume")[0] == 2


def test_commands_stay_pending_after_disconnect() -> None:
    hosting = ClientTable()
    hosting.add(b"call", 1)
    assert hosting.gone(1) is not None
    assert list(hosting.pending) == [b"call"]
    assert hosting.applied(b"call")[0] is None
    assert hosting.gone(1) is None


def test_open_is_answered_on_newest_connection() -> None:
    hosting = ClientTable()
    hosting.opening(1, b"n")
    hosting.opening(2, b"n")
    assert hosting.judged(b"n") == 2
    assert hosting.judged(b"n") is None
    assert hosting.judged(b"other") is None


def test_old_disconnect_keeps_open_of_newer_connection() -> None:
    """A client that has come back elsewhere says the same Open, and its former connection ends at any time."""
    hosting = ClientTable()
    hosting.opening(1, b"n")
    hosting.opening(2, b"n")
    hosting.gone(1)
    assert hosting.judged(b"n") == 2


def test_disconnect_drops_pending_opens() -> None:
    """Whatever it has said before: bound to a session, it would be a connection for ever."""
    hosting = ClientTable()
    hosting.opening(1, b"first")
    hosting.opening(1, b"second")
    hosting.gone(1)
    assert hosting.judged(b"first") is None
    assert hosting.judged(b"second") is None


def test_rebound_session_survives_old_disconnect() -> None:
    hosting = ClientTable()
    assert hosting.bind(1, 7) is None
    assert hosting.bind(2, 7) == 1
    hosting.gone(1)
    assert hosting.connection(7) == 2
    hosting.ended(7)
    assert hosting.connection(7) is None
    assert hosting.link(2).session is None
    assert hosting.sessions == ()

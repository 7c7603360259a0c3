# SPDX-License-Identifier: Apache-2.0
"""How a daemon routes operators' queries, and which ones it refuses."""

from typing import Any
from unittest.mock import Mock

import pytest

from dthreading.wire.messages import Query, QueryAnswer, StackReply, StackRequest
from replicas.daemon.admin_queries import address_error
from replicas.machine.reports import inspection
from tests.replicas.daemon.harness import Running


def test_state_query_is_answered_by_replica(running: Running) -> None:
    client = running.client()
    client.acquire("orders")
    (lock,) = running.operator().query("locks", "orders")
    assert [holder["session"] for holder in lock["holders"]] == [client.session]


def test_status_is_answered_before_group_exists(forming: Running) -> None:
    assert forming.operator().query("status")["role"] == "forming"


@pytest.mark.parametrize("name", ["members.add", "objects.list"])
def test_request_before_group_exists_is_sent_elsewhere(forming: Running, name: str) -> None:
    answer = forming.operator().query(name)
    assert (answer["done"], answer["elsewhere"]) == (False, True)
    assert answer["say"] == f"{forming.daemon.options.address} is in no group yet"


def test_state_query_before_group_exists_disconnects(forming: Running) -> None:
    with pytest.raises(ConnectionError):
        forming.operator().query("locks", "")


def test_query_with_too_many_arguments_disconnects_only_its_sender(running: Running) -> None:
    other = running.operator()
    with pytest.raises(ConnectionError):
        running.operator().query("locks", *range(10))
    assert other.query("locks", "") == ()


def test_bug_in_report_is_logged_and_disconnects_only_its_sender(
    running: Running, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    bug = KeyError("label")
    monkeypatch.setitem(inspection.QUERIES, "sessions", Mock(side_effect=bug))
    other = running.operator()
    with pytest.raises(ConnectionError):
        running.operator().query("sessions")
    logged = [(record.getMessage(), record.exc_info[1]) for record in caplog.records if record.exc_info]
    assert logged == [("the query 'sessions' has failed after an internal error", bug)]
    assert other.query("locks", "") == ()


def test_invalid_member_address_does_not_reach_log(running: Running) -> None:
    applied = running.daemon.core.machine.applied
    answer = running.operator().query("members.add", "no port")
    assert answer["refused"]
    assert "is not an address" in answer["say"]
    assert running.daemon.core.machine.applied == applied


def test_forced_command_records_operators_credentials(running: Running, logged: list[str]) -> None:
    session = running.client().session
    assert running.operator().query("end", session, "ada") is True
    assert any(f"session {session} was ended by force: ada, with " in line for line in logged)


def test_request_is_logged_on_one_line_and_not_counted_as_force(running: Running, logged: list[str]) -> None:
    assert running.operator().query("record", "purge\n", "shop\n", "jobs\n", "ada\n") is True
    (line,) = [line for line in logged if "was requested" in line]
    assert line.isprintable()
    assert "ada\\n, with " in line
    assert running.daemon.core.losses.forced == 0


@pytest.mark.parametrize("arguments", [(), ("purge", "shop", 1, "ada"), ("purge", "shop", "x" * 3000, "ada")])
def test_invalid_record_disconnects(running: Running, arguments: tuple[object, ...]) -> None:
    with pytest.raises(ConnectionError):
        running.operator().query("record", *arguments)


def test_where_is_forwarded_to_sessions_program(running: Running) -> None:
    program, operator = running.client(), running.operator()
    operator.write(Query(7, "where", (program.session, 42)))
    request = program.take(StackRequest)
    assert request.threads == (42,)
    program.write(StackReply(request.number, (("shop.py:3",),)))
    assert operator.take(QueryAnswer) == QueryAnswer(7, (("shop.py:3",),))


@pytest.mark.parametrize("session", [12345, "text"])
def test_where_for_unknown_session_is_answered_with_none(running: Running, session: Any) -> None:
    assert running.operator().query("where", session, 42) is None


@pytest.mark.parametrize(
    ("name", "arguments", "is_invalid"),
    [
        ("members.add", ("one:7450",), False),
        ("members.add", ("one",), True),
        ("members.add", (), False),
        ("members.join", ("one", b"incarnation"), True),
        ("members.replace", ("3", "one:7450"), False),
        ("members.replace", ("one:7450", "3"), True),
        ("members.remove", ("3",), False),
    ],
)
def test_address_error_checks_only_address_argument(name: str, arguments: tuple[Any, ...], is_invalid: bool) -> None:
    assert bool(address_error(Query(1, name, arguments))) == is_invalid

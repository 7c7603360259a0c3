# SPDX-License-Identifier: Apache-2.0
"""How a daemon routes operators' queries, and which ones it refuses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from dthreading._client.discovery import admin_client
from dthreading.wire.messages import Query, QueryAnswer, StackReply, StackRequest
from replicas.daemon import admin_queries
from replicas.daemon.admin_queries import address_error
from replicas.replica.admin import quota_report
from tests.replicas.daemon.harness import Running


def test_state_query_is_answered_by_replica(running: Running) -> None:
    client = running.client()
    client.acquire("orders")
    (lock,) = running.operator().query("locks", "orders")
    assert [holder["session"] for holder in lock["holders"]] == [client.session]


def test_status_is_answered_before_group_exists(forming: Running) -> None:
    assert forming.operator().query("status")["role"] == "forming"


@pytest.fixture
def nearly_full(start_daemon: Callable[..., Running], monkeypatch: pytest.MonkeyPatch) -> Running:
    """A daemon near its total quota, with four queues that take one slice each."""
    monkeypatch.setattr(quota_report, "COMPARED_AT_ONCE", 1)
    running = start_daemon("--total-mb-max=1")
    client = running.client()
    for name, size in {"a": 200, "b": 100, "c": 300, "d": 900_000}.items():
        client.call(client.attach("SimpleQueue", name), "put", True, bytes(size))
    return running


def test_status_names_largest_of_many_objects_while_other_queries_are_answered(nearly_full: Running) -> None:
    operator = nearly_full.operator()
    operator.write(Query(100, "status", ()))
    assert operator.query("locks", "absent") == ()
    (quota,) = operator.take(QueryAnswer).value["quotas"]
    assert quota["largest"] == ("d", "c", "a")


@pytest.mark.parametrize(("slice_s", "steps"), [(0.0, 2), (0.06, 6)])
def test_status_pauses_by_time_and_not_after_each_slice(
    nearly_full: Running, monkeypatch: pytest.MonkeyPatch, slice_s: float, steps: int
) -> None:
    """Each pause costs the status a whole iteration, which is long on a busy replica."""

    def search(*_: object) -> Iterator[None]:
        for _slice in range(10):
            nearly_full.loop.now_s += slice_s
            yield

    monkeypatch.setattr(admin_queries, "name_largest_objects", search)
    step = Mock(wraps=nearly_full.daemon.admin._run_in_slices)
    monkeypatch.setattr(nearly_full.daemon.admin, "_run_in_slices", step)
    nearly_full.operator().query("status")
    assert step.call_count == steps


def test_status_is_sent_without_names_before_its_command_times_out(
    nearly_full: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    def search(*_: object) -> Iterator[None]:
        for _slice in range(100):
            nearly_full.loop.now_s += 0.125
            yield

    monkeypatch.setattr(admin_queries, "name_largest_objects", search)
    operators = [nearly_full.operator() for _ in range(2)]  # the second also waits for the search of the first
    asked_s = nearly_full.loop.now_s
    for operator in operators:
        operator.write(Query(1, "status", ()))
    statuses = [operator.take(QueryAnswer).value for operator in operators]
    assert nearly_full.loop.now_s - asked_s < admin_client.TIMEOUT_S
    assert [status["quotas"][0]["largest"] for status in statuses] == [(), ()]


def test_statuses_asked_during_a_search_share_the_next(nearly_full: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    search = Mock(wraps=quota_report.name_largest_objects)
    monkeypatch.setattr(admin_queries, "name_largest_objects", search)
    operators = [nearly_full.operator() for _ in range(10)]
    for number, operator in enumerate(operators):
        operator.write(Query(number, "status", ()))
    for number, operator in enumerate(operators):
        answer = operator.take(QueryAnswer)
        assert (answer.number, answer.value["quotas"][0]["largest"]) == (number, ("d", "c", "a"))
    assert search.call_count == 2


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

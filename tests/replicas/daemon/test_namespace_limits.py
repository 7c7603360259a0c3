# SPDX-License-Identifier: Apache-2.0
"""What an operator whose credential names namespaces can see and do."""

from typing import Any, NamedTuple

import pytest

from dthreading.wire.admin.query_table import QUERIES, Answerer, QueryRow
from dthreading.wire.auth.rights import OPERATOR, Rights
from dthreading.wire.classes.program import Program
from dthreading.wire.messages import Query, QueryAnswer, Rejected, StackRequest
from replicas.objects.class_catalogue import Definition
from replicas.replica.leases.leader_tasks import LeaderTasks
from tests.replicas.daemon.harness import Client, Running

PROGRAM = Program("tallies.Tally", ()).encode()


class Programs(NamedTuple):
    """Three programs that hold a lock each, and the fence of the lock in `payroll`."""

    own: Client
    foreign: Client
    mixed: Client
    fence: int


@pytest.fixture
def programs(running: Running) -> Programs:
    """All sessions begin in the namespace `test`, which the operator's credential covers."""
    own, foreign, mixed = running.client(), running.client(), running.client()
    own.acquire("till", "test")
    mixed.acquire("shelf", "test-2")
    mixed.acquire("raise", "payroll")
    return Programs(own, foreign, mixed, foreign.acquire("bonus", "payroll"))


def operator(running: Running, *namespaces: str) -> Client:
    connection = running.operator()
    *_, accepted = running.daemon.clients._clients.values()
    accepted.rights = Rights(OPERATOR, namespaces or ("test*",), "the grant 7")
    return connection


def refusal(running: Running, name: str, *arguments: Any) -> str:
    """Why the query is refused, in whichever form its askers expect. Nothing may have been logged."""
    applied = running.daemon.core.machine.applied
    asker = operator(running)
    asker.write(Query(1, name, arguments))
    match asker.take(object):
        case Rejected("not_allowed", why) | QueryAnswer(_, {"refused": True, "say": why} | {"refused": str(why)}):
            assert running.daemon.core.machine.applied == applied
            return str(why)
        case other:
            raise AssertionError(other)


@pytest.mark.parametrize(
    ("arguments", "names"),
    [
        ((), ["till", "shelf"]),
        (("bonus",), []),
        (("", 10, ("*",)), ["till", "shelf"]),
        (("", 10, ("test-2", "payroll")), ["shelf"]),
        (("", 10, ("payroll",)), []),
        (("", 1), ["till"]),
    ],
)
def test_objects_of_other_namespaces_are_not_listed(running, programs, arguments, names) -> None:
    assert [shown["name"] for shown in operator(running).query("locks", *arguments)] == names


def test_only_sessions_that_stay_within_the_namespaces_are_listed(running, programs, monkeypatch) -> None:
    asker = operator(running)
    assert [shown["session"] for shown in asker.query("sessions")] == [programs.own.session]
    assert asker.query("sessions", programs.mixed.session) == ()
    monkeypatch.setattr(LeaderTasks, "jeopardy_ms", lambda *_: 1000)
    assert len(running.operator().query("endangered", 10, ())) == 3
    assert [shown["session"] for shown in asker.query("endangered", 10, ())] == [programs.own.session]


def test_classes_of_other_namespaces_are_not_listed(running: Running) -> None:
    definitions = running.daemon.core.machine.classes.definitions
    for namespace in ("test", "payroll"):
        definition = Definition(namespace, 1, PROGRAM)
        definitions[definition.key] = definition
    for arguments in [(), ("*",), ((1, 2),)]:
        listed = operator(running).query("objects.list", *arguments)["classes"]
        assert [shown["namespace"] for shown in listed] == ["test"]


def test_status_names_nothing_of_other_namespaces(running, programs, monkeypatch) -> None:
    assert running.operator().query("release", "payroll", "bonus", programs.fence, "ada")
    facts = running.health.facts
    quotas = [{"namespace": name, "limit": "x", "used": 9, "most": 10} for name in ("payroll", "test")]
    faults = [
        {"text": "a class of payroll", "is_unwritable": False},
        *({"text": name, "is_unwritable": False, "namespace": name, "name": "x"} for name in ("payroll", "test")),
    ]
    more = {"quotas": quotas, "snapshot_faults": faults, "a later field": "payroll"}
    monkeypatch.setattr(running.health, "facts", lambda: facts() | more)
    assert "bonus" in running.operator().query("status")["forced"]
    status = operator(running).query("status")
    assert "payroll" not in repr(status)
    assert not {"sessions", "objects", "waiting"} & status.keys()
    assert (status["role"], len(status["quotas"]), len(status["snapshot_faults"])) == ("leader", 1, 1)


def test_object_of_another_namespace_is_out_of_reach(running: Running, programs: Programs) -> None:
    for query in [
        ("delete", "payroll", "bonus"),
        ("release", "payroll", "bonus", programs.fence, "ada"),
        ("record", "purge", "payroll", "bonus", "ada"),
        ("contents", "payroll", "bonus", 1),
        ("trace", "payroll", "bonus"),
        ("objects.constants", "payroll", PROGRAM),
        ("objects.remove", "payroll", "Tally"),
    ]:
        assert refusal(running, *query) == "the grant 7 is for the namespace test*, and not for 'payroll'"


@pytest.mark.parametrize(("name", "more"), [("end", ("ada",)), ("holds", ()), ("where", (1,))])
def test_session_that_uses_another_namespace_is_out_of_reach(running, programs, name, more) -> None:
    """A session that this replica does not know yet may be one."""
    for session in (programs.foreign.session, programs.mixed.session, 10**6, "text"):
        if name == "where" or session != "text":
            assert "uses no other namespace" in refusal(running, name, session, *more)


@pytest.mark.parametrize(
    "query",
    [
        ("backup.begin",),
        ("objects.add", "test", 1, b"", False),
        ("members.add", "127.0.0.1:1", b"x"),
        ("members.replace", "1", "127.0.0.1:1", b"x"),
        ("members.join", "127.0.0.1:1", b"x", "", 0),
        ("members.remove", "1"),
        ("members.transfer", "1", 1),
        ("members.of_a_later_release",),
        ("objects.of_a_later_release", "test"),
        ("ends", 1),
        ("home", "test", "till", "Lock", "x"),
    ],
)
def test_query_about_the_whole_group_is_refused(running: Running, query: tuple[Any, ...]) -> None:
    assert "without namespaces" in refusal(running, *query)


def test_new_query_is_refused_by_default(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(QUERIES, "new", QueryRow(Answerer.REPORT))
    assert "without namespaces" in refusal(running, "new")


@pytest.mark.parametrize("arguments", [(), (7, "Tally")])
def test_relayed_query_without_a_namespace_is_refused(running: Running, arguments: tuple[Any, ...]) -> None:
    assert refusal(running, "objects.remove", *arguments)


def test_own_namespaces_are_within_reach(running: Running, programs: Programs) -> None:
    asker, session = operator(running), programs.own.session
    assert asker.query("members.list")["done"]
    (hold,) = asker.query("holds", session)
    assert asker.query("release", "test", "till", hold["grant"], "ada") is True
    assert asker.query("delete", "test-2", "shelf") is True
    asker.write(Query(99, "where", (session, 1)))
    assert programs.own.take(StackRequest).threads == (1,)
    assert asker.query("end", session, "ada") is True


def test_pattern_for_all_namespaces_confines_nothing(running: Running, programs: Programs) -> None:
    assert operator(running, "*").query("status")["sessions"] == 3

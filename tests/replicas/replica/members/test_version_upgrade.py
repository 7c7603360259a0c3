# SPDX-License-Identifier: Apache-2.0
"""Which machine version a group goes on to, and how a client recognises a group that is too old."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dthreading import errors
from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.kinds.containers import pack_strings
from replicas.objects import KINDS
from replicas.objects.kinds.container_batches import AT_ONCE
from replicas.objects.machine_limits import MACHINE_VERSION, WORKERS_SINCE
from replicas.replica.members import version_upgrade
from replicas.replica.peer_messages import MemberQuery
from tests.replicas.replica.harness import Group


def versions(group: Group) -> set[int]:
    return {replica.machine.limits.machine_version for replica in group.replicas.values()}


def attached(group: Group, kind: str, *arguments: object) -> int:
    """A session on connection 1 of the leader, whose handle 1 is an object of that kind."""
    session = group.open(group.leader(), 1)
    group.attach(group.leader(), 1, session, kind, *arguments)
    return session


def error_of(group: Group, call: wire.Call) -> Exception:
    group.send(group.leader(), 1, call)
    reply = group.replies(1)[-1]
    assert reply.status == wire.Status.ERROR
    return errors.from_wire(*reply.value)


def fixed_group(version: int) -> Group:
    """A group that stays at that version, since its leader hears no reports."""
    group = Group(version=version)
    group.held = {MemberQuery}
    return group


@pytest.fixture
def new_qsize(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes `qsize` an operation that the newest version has added to LifoQueue, while other kinds always had it."""
    operations = KINDS["LifoQueue"].operations
    monkeypatch.setitem(operations, "qsize", replace(operations["qsize"], since=MACHINE_VERSION))
    monkeypatch.setattr(version_upgrade, "_NEEDS", version_upgrade._needs())


def test_upgrade_stops_at_version_of_oldest_member() -> None:
    group = Group(version=1)
    old = 3
    group.replicas[old].upgrading.wanted = WORKERS_SINCE
    group.pass_ms(3_000)
    assert group.leader() != old
    assert versions(group) == {WORKERS_SINCE}
    group.replicas[old].upgrading.wanted = MACHINE_VERSION
    group.pass_ms(1_000)
    assert versions(group) == {MACHINE_VERSION}


def test_follower_reports_each_version_that_an_older_leader_may_wait_for() -> None:
    group = fixed_group(1)
    group.leader()
    group.pass_ms(500)
    assert {message.arguments for _, _, message in group.queue} == {(n,) for n in range(3, MACHINE_VERSION + 1)}


def test_report_expires_when_member_restarts_with_older_code() -> None:
    group = fixed_group(WORKERS_SINCE)
    leader = group.replicas[group.leader()]
    first, second = (number for number in group.replicas if number != leader.paxos.replica)
    leader.upgrading.knows(first, MACHINE_VERSION)
    group.pass_ms(2_000)
    leader.upgrading.knows(first, WORKERS_SINCE)
    leader.upgrading.knows(second, MACHINE_VERSION)
    group.pass_ms(200)
    assert versions(group) == {WORKERS_SINCE}
    leader.upgrading.knows(first, MACHINE_VERSION + 1)
    group.pass_ms(200)
    assert versions(group) == {MACHINE_VERSION}


@pytest.mark.usefixtures("new_qsize")
@pytest.mark.parametrize(("kind", "expected"), [("Queue", 1), ("LifoQueue", MACHINE_VERSION)])
@pytest.mark.parametrize("is_applied", [False, True])
def test_on_demand_upgrade_depends_on_kind_of_object(kind: str, expected: int, is_applied: bool) -> None:
    group = Group(1, version=1, on_demand=True)
    session = group.open(group.leader(), 1)
    attach = wire.Attach(session, 1, "test", "x", kind, (0, False), 0, True)
    group.replicas[1].on_client_message(1, attach, codec.encode(attach))
    if is_applied:
        group.pass_ms(100)
    group.send(1, 1, wire.Call(session, 0, 1, 1, "qsize", (), False))
    group.pass_ms(100)
    assert group.replies(1) == [wire.Reply(0, 1, wire.Status.OK, 0)]
    assert versions(group) == {expected}


@pytest.mark.parametrize(("count", "expected"), [(AT_ONCE, 4), (AT_ONCE + 1, 5)])
@pytest.mark.parametrize("is_initial", [False, True])
def test_on_demand_upgrade_for_a_batch_that_must_be_applied_in_parts(
    count: int, expected: int, is_initial: bool
) -> None:
    group, batch = Group(1, version=1, on_demand=True), pack_strings([b"m0"] * count)
    session = attached(group, "List", *([(batch,)] if is_initial else []))
    if not is_initial:
        group.send(1, 1, wire.Call(session, 0, 1, 1, "update", (batch, False), False))
    group.send(1, 1, wire.Call(session, 1, 1, 1, "size", (), False))
    group.pass_ms(100, step_ms=1)  # each tick starts one part
    assert (versions(group), group.replies(1)[-1].value) == ({expected}, count)


@pytest.mark.usefixtures("new_qsize")
def test_call_waits_for_second_upgrade_while_first_is_in_progress() -> None:
    group = Group(1, version=1, on_demand=True)
    session = attached(group, "LifoQueue", 0, False)
    offer = wire.Call(session, 0, 1, 1, "offer", (b"item", None, 1), False)
    group.replicas[1].on_client_message(1, offer, codec.encode(offer))
    group.send(1, 1, wire.Call(session, 1, 1, 1, "qsize", (), False))
    group.pass_ms(100)
    assert [reply.status for reply in group.replies(1)] == [wire.Status.OK] * 2
    assert versions(group) == {MACHINE_VERSION}


@pytest.mark.usefixtures("new_qsize")
@pytest.mark.parametrize("operation", ["qsize", "unknown_to_this_replica"])
def test_is_too_old_when_group_lacks_operation(operation: str) -> None:
    group = fixed_group(WORKERS_SINCE)
    error = error_of(group, wire.Call(attached(group, "LifoQueue", 0, False), 0, 1, 1, operation, (), False))
    assert type(error) is TypeError
    assert errors.is_too_old(error, MACHINE_VERSION)


def test_is_too_old_when_kind_was_refused_before_upgrade() -> None:
    group = fixed_group(1)
    session = attached(group, "ReadWriteLock")
    group.held = set()
    group.pass_ms(1_000)
    assert versions(group) == {MACHINE_VERSION}
    assert errors.is_too_old(error_of(group, wire.Call(session, 0, 1, 1, "release", (), False)), WORKERS_SINCE)


@pytest.mark.parametrize(("operation", "arguments"), [("put", (True, b"item", b"x", "no thread")), ("qsize", (1,))])
def test_is_too_old_is_false_for_type_error_of_new_group(operation: str, arguments: tuple[object, ...]) -> None:
    group = fixed_group(MACHINE_VERSION)
    error = error_of(group, wire.Call(attached(group, "Queue", 0, False), 0, 1, 1, operation, arguments, False))
    assert type(error) is TypeError
    assert not errors.is_too_old(error, MACHINE_VERSION)
    assert errors.is_too_old(error, MACHINE_VERSION + 1)


def test_is_too_old_is_false_for_local_error() -> None:
    assert not errors.is_too_old(TypeError("cannot pickle"), MACHINE_VERSION)


@pytest.mark.parametrize(
    ("arguments", "operation", "given", "expected"),
    [
        ((0, False), "fail_block", (2, 0, "why"), 4),
        ((0, False, 3), "fail_block", (2, 0, "why"), 5),
        ((0, False), "shutdown", (False,), 5),
        ((0, False), "put", (False, b"item"), 4),
    ],
)
def test_on_demand_upgrade_beside_an_open_block(
    arguments: tuple[object, ...], operation: str, given: tuple[object, ...], expected: int
) -> None:
    group = Group(1, version=1, on_demand=True)
    session = attached(group, "Queue", *arguments)
    calls = [("put", (False, b"item")), ("get_many", (False, 1, 1, 2)), (operation, given)]
    for number, (name, values) in enumerate(calls, 1):
        group.send(1, 1, wire.Call(session, 0, number, 1, name, values, False))
        group.pass_ms(100)
    assert versions(group) == {expected}


PUT, TASK, SHUTDOWN = ("put", (False, b"item")), ("get_many", (False, 1, 1, 2)), ("shutdown", (False,))


@pytest.mark.parametrize(
    ("earlier", "first", "expected"),
    [([PUT, TASK], SHUTDOWN, 5), ([PUT, SHUTDOWN], TASK, 5), ([PUT, SHUTDOWN], ("get_many", (False, 1, 1, 0)), 4)],
    ids=["shutdown beside a block", "block after a shutdown", "batch after a shutdown"],
)
def test_on_demand_upgrade_for_call_that_arrives_with_its_attach(
    earlier: list[tuple[str, tuple[object, ...]]], first: tuple[str, tuple[object, ...]], expected: int
) -> None:
    group = Group(1, version=1, on_demand=True)
    session, late = attached(group, "Queue", 0, False), group.open(1, 2)
    for number, call in enumerate(earlier, 1):
        group.send(1, 1, wire.Call(session, 0, number, 1, *call, False))
        group.pass_ms(100)
    attach = wire.Attach(late, 1, "test", "x", "Queue", (0, False), 0, True)
    group.replicas[1].on_client_message(2, attach, codec.encode(attach))
    group.send(1, 2, wire.Call(late, 0, 1, 1, *first, False))
    group.pass_ms(100)
    assert versions(group) == {expected}

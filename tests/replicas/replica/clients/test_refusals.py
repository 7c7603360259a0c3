# SPDX-License-Identifier: Apache-2.0
"""A client with a grant cannot reach a namespace outside that grant with any message."""

from typing import Any

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.primitives import DELETE, NO_HANDLE, Deletion
from dthreading.wire.limits import LABEL_BYTES_MAX, NAME_BYTES_MAX
from replicas.replica.clients.client_table import Denial
from replicas.replica.clients.quota_limits import QuotaLimits
from tests.replicas.machine.harness import settings_of
from tests.replicas.replica.harness import TTL_MS, Group

ORDERS = Rights("client", ("test", "orders*"), "the grant 7")
CONNECTION = 7


def opened(rights: Rights = ORDERS) -> tuple[Group, int, int]:
    """A group, its leader, and a session of a client with these rights."""
    group = Group()
    leader = group.leader()
    group.replicas[leader].set_client_rights(CONNECTION, rights)
    return group, leader, group.open(leader, CONNECTION)


def attach(session: int, handle: int, namespace: str) -> wire.Attach:
    return wire.Attach(session, handle, namespace, "x", "Lock", (), 0, True)


def objects(group: Group) -> set[tuple[str, str]]:
    return {place for replica in group.replicas.values() for place in replica.machine.registry.objects}


def refusals(group: Group, connection: int) -> list[Any]:
    return [message for message in group.received.get(connection, []) if isinstance(message, wire.Rejected)]


def test_open_in_forbidden_namespace_is_refused() -> None:
    group = Group()
    leader = group.leader()
    group.replicas[leader].set_client_rights(CONNECTION, ORDERS)
    group.send(leader, CONNECTION, wire.Open(b"n", TTL_MS, "billing", "a test"))
    (refusal,) = refusals(group, CONNECTION)
    assert refusal.code == "not_allowed"
    assert refusal.reason == "the grant 7 is for the namespace test or orders*, and not for 'billing'"
    assert CONNECTION in group.disconnected
    assert not group.replicas[leader].machine.sessions


def test_rights_still_apply_after_refusal() -> None:
    """Several messages may arrive in one read, and be handled before the connection is closed."""
    group = Group()
    leader = group.leader()
    replica = group.replicas[leader]
    replica.set_client_rights(CONNECTION, ORDERS)
    for nonce in (b"1", b"2"):
        group.send(leader, CONNECTION, wire.Open(nonce, TTL_MS, "billing", "a test"))
    assert len(refusals(group, CONNECTION)) == 2
    assert not replica.machine.sessions


def test_forbidden_attach_fails_only_calls_on_that_handle() -> None:
    group, leader, session = opened()
    group.send(leader, CONNECTION, attach(session, 1, "billing"))
    group.send(leader, CONNECTION, attach(session, 2, "orders-7"))
    for number, handle in enumerate((1, 2, 1), 1):
        group.send(leader, CONNECTION, wire.Call(session, 0, number, handle, "acquire", (True, 1), False))
    refused, granted, again = group.replies(CONNECTION)
    assert refused.value[0] == again.value[0] == "not_allowed"
    assert "the grant 7" in refused.value[1]
    assert granted.status == wire.Status.OK
    assert objects(group) == {("orders-7", "x")}


def test_resume_is_refused_if_grant_excludes_used_namespace() -> None:
    """The session was opened with the group's secret, and its program now has a grant."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 1)
    group.send(leader, 1, attach(session, 1, "billing"))
    group.send(leader, 1, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    group.replicas[leader].set_client_rights(CONNECTION, ORDERS)
    group.send(leader, CONNECTION, wire.Resume(session, b"nonce 1"))
    (refusal,) = refusals(group, CONNECTION)
    assert "'billing'" in refusal.reason
    assert not [message for message in group.received[CONNECTION] if isinstance(message, wire.Resumed)]


def test_too_many_forbidden_attaches_disconnect_client(monkeypatch: Any) -> None:
    monkeypatch.setattr("replicas.replica.clients.refusals.FORBIDDEN_MAX", 10)
    group, leader, session = opened()
    for handle in range(1, 12):
        assert CONNECTION not in group.disconnected
        group.send(leader, CONNECTION, attach(session, handle, "billing"))
    assert "FORBIDDEN_MAX" in group.disconnected[CONNECTION]


def test_rights_are_dropped_on_disconnect() -> None:
    group, leader, _ = opened()
    replica = group.replicas[leader]
    replica.client_gone(CONNECTION)
    assert not replica._refusals.rights


@pytest.mark.parametrize("field", ["namespace", "name", "forced_by"])
def test_deletion_with_a_name_that_is_too_long_is_refused_without_an_entry(field: str) -> None:
    group = Group(1)
    session = group.open(group.leader(), CONNECTION)
    for number, length in enumerate((NAME_BYTES_MAX, NAME_BYTES_MAX + 1), 1):
        applied = group.replicas[1].machine.applied
        deletion = Deletion("test", "x")._replace(**{field: "n" * length})
        group.send(1, CONNECTION, wire.Call(session, 0, number, NO_HANDLE, DELETE, tuple(deletion), False))
    longest, too_long = group.replies(CONNECTION)
    assert longest.status == wire.Status.OK
    assert "NAME_BYTES_MAX" in too_long.value[1]
    assert group.replicas[1].machine.applied == applied


def test_attach_with_a_name_that_is_too_long_ends_the_connection() -> None:
    group, leader, session = opened()
    applied = group.replicas[leader].machine.applied
    group.send(leader, CONNECTION, attach(session, 1, "test")._replace(name="n" * (NAME_BYTES_MAX + 1)))
    assert "NAME_BYTES_MAX" in group.disconnected[CONNECTION]
    assert group.replicas[leader].machine.applied == applied


@pytest.mark.parametrize(
    ("namespace", "label"),
    [("n" * (NAME_BYTES_MAX + 1), ""), ("n", "l" * (LABEL_BYTES_MAX + 1))],
    ids=["namespace", "label"],
)
def test_open_with_a_name_that_is_too_long_is_refused(namespace: str, label: str) -> None:
    group = Group(1)
    group.send(group.leader(), CONNECTION, wire.Open(b"n", TTL_MS, namespace, label))
    assert [refusal.code for refusal in refusals(group, CONNECTION)] == ["limit"]
    assert not group.replicas[1].machine.sessions


def test_open_beyond_the_limit_of_sessions_is_refused_and_counted() -> None:
    group = Group(1)
    group.open(group.leader(), 1)
    replica = group.replicas[1]
    replica.machine.set_limits(settings_of(sessions_max=1))
    group.send(1, CONNECTION, wire.Open(b"n", TTL_MS, "test", "a test"))
    assert [refusal.code for refusal in refusals(group, CONNECTION)] == ["limit"]
    assert (list(group.disconnected), replica.quotas.refused["sessions_max"]) == ([CONNECTION], 1)


@pytest.mark.parametrize("has_ended", [False, True])
def test_attach_in_the_name_of_another_session_ends_the_connection(has_ended: bool) -> None:
    group, leader, session = opened()
    other = group.open(leader, 1)
    group.send(leader, CONNECTION, wire.Keepalive(session, 1))
    group.replicas[leader].quotas.limits = QuotaLimits(objects_per_session_max=0)  # no reason to let it off
    if has_ended:
        group.send(leader, 1, wire.Close(other))
    group.send(leader, CONNECTION, attach(other, 1, "test"))
    assert bool(group.disconnected[CONNECTION]) != has_ended, "only a live session's id is reported as a fault"
    assert not objects(group)


def test_handles_that_a_quota_has_refused_are_forgotten_oldest_first(monkeypatch: Any) -> None:
    monkeypatch.setattr("replicas.replica.clients.refusals.FORBIDDEN_MAX", 2)
    group, leader, session = opened()
    group.replicas[leader].quotas.limits = QuotaLimits(objects_per_namespace_max=1)
    group.send(leader, CONNECTION, wire.Keepalive(session, 1))
    for handle in range(1, 6):
        group.send(leader, CONNECTION, attach(session, handle, "test")._replace(name=str(handle)))
    assert list(group.replicas[leader].clients.link(CONNECTION).forbidden) == [4, 5]
    assert CONNECTION not in group.disconnected


@pytest.mark.parametrize(("operation", "arguments"), [(DELETE, (1, 2)), (DELETE, ()), ("no such operation", ())])
def test_invalid_call_is_refused_without_an_entry_at_the_newest_version(operation: str, arguments: tuple) -> None:
    group = Group(1)
    session = group.open(group.leader(), CONNECTION)
    applied = group.replicas[1].machine.applied
    group.send(1, CONNECTION, wire.Call(session, 0, 1, NO_HANDLE, operation, arguments, False))
    assert [reply.status for reply in group.replies(CONNECTION)] == [wire.Status.ERROR]
    assert group.replicas[1].machine.applied == applied


def test_refused_deletion_still_acknowledges_previous_item() -> None:
    """Otherwise the item would be requeued when the session ends, and be delivered twice."""
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.set_client_rights(CONNECTION, ORDERS)
    session = group.open(1, CONNECTION)
    group.attach(1, CONNECTION, session, "SimpleQueue")
    for message in (
        wire.Call(session, 0, 1, 1, "put", (False, b"item"), False),
        wire.Call(session, 0, 2, 1, "get", (False, 1), False),
        wire.Call(session, 0, 3, NO_HANDLE, DELETE, tuple(Deletion("test", "y")), False),
        wire.Close(session),
    ):
        group.send(1, CONNECTION, message)
    _, got, refused = group.replies(CONNECTION)
    assert (got.value, refused.value[0]) == (b"item", "not_allowed")
    assert not any(queue.summary()["size"] for queue in replica.machine.registry.objects.values())


def test_refused_note_does_not_stand_in_the_way_of_a_deletion() -> None:
    """Neither has a handle."""
    group = Group(1)
    session = group.open(group.leader(), CONNECTION)
    group.replicas[1].clients.link(CONNECTION).forbidden[NO_HANDLE] = Denial("limit", "no room", (NO_HANDLE,))
    group.send(1, CONNECTION, wire.Call(session, 0, 1, NO_HANDLE, DELETE, tuple(Deletion("test", "x")), False))
    assert [reply.status for reply in group.replies(CONNECTION)] == [wire.Status.OK]

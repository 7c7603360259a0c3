# SPDX-License-Identifier: Apache-2.0
"""A client with a grant cannot reach a namespace outside that grant with any message."""

from __future__ import annotations

from typing import Any

from dthreading.wire import messages as wire
from dthreading.wire.auth.rights import Rights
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

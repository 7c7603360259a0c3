# SPDX-License-Identifier: Apache-2.0
"""A leader's periodic checks: expiring sessions and resetting namespaces, in batches and after a pause."""

from __future__ import annotations

from dthreading.wire import messages as wire
from replicas.replica.leases.leader_tasks import ENDED_AT_ONCE, LeaderTasks, PendingKeepalive
from tests.replicas.replica.harness import TTL_MS, Group


def test_simultaneous_expiries_are_batched() -> None:
    """Many leases run out together after a power cut at a site. A session that is heard before its batch survives."""
    group = Group(size=1)
    leader = group.leader()
    replica = group.replicas[leader]
    sessions = [group.open(leader, connection) for connection in range(2 * ENDED_AT_ONCE + 50)]
    # All leases start at the same time, as under a new leader.
    replica._leadership = leadership = LeaderTasks(
        replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._last_heard
    )
    late = group.now_ms + TTL_MS
    assert leadership.expire_due(late - 1, 0) == []
    assert len(leadership.expire_due(late, 0)) == ENDED_AT_ONCE
    living = [session for session in sessions if leadership.serves(session)][::2]
    for session in living:
        assert leadership.renew_lease(PendingKeepalive(None, session, 1, late))
    rest = 2 * ENDED_AT_ONCE + 50 - ENDED_AT_ONCE - len(living)
    ended = [len(leadership.expire_due(late + 20 * look, 0)) for look in range(1, 4)]
    assert ended == [rest, 0, 0]
    assert all(map(leadership.serves, living))


def test_leader_reads_keepalives_after_pause_before_expiring() -> None:
    """Even a lease that ran out just before the pause is not expired at once: its keepalive may be in a
    socket buffer.
    """
    group = Group(size=1)
    leader = group.leader()
    replica = group.replicas[leader]
    heard, silent = group.open(leader, 1), group.open(leader, 2)
    leadership = LeaderTasks(replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._last_heard)
    woken = group.now_ms + TTL_MS + 10 + 60_000
    assert leadership.expire_due(woken, 60_000) == []
    assert leadership.renew_lease(PendingKeepalive(None, heard, 1, woken))
    assert len(leadership.expire_due(woken + 20, 0)) == 1
    assert (leadership.serves(heard), leadership.serves(silent)) == (True, False)


def test_idle_namespace_resets_are_batched() -> None:
    """Many namespaces go idle together when the sessions of a site end."""
    group = Group(size=1)
    leader = group.leader()
    replica = group.replicas[leader]
    for connection in range(ENDED_AT_ONCE + 1):
        group.send(leader, connection, wire.Open(b"nonce %d" % connection, TTL_MS, f"program {connection}", "a test"))
        (session,) = [said.session for said in group.received[connection] if isinstance(said, wire.Opened)]
        automatic = int(wire.Lifetime.AUTOMATIC)
        group.send(
            leader, connection, wire.Attach(session, 1, f"program {connection}", "e", "Event", (), automatic, True)
        )
        group.send(leader, connection, wire.Call(session, 0, 1, 1, "set", (), False))
        group.send(leader, connection, wire.Close(session))
    assert len(replica.machine.registry.owners.idle) == ENDED_AT_ONCE + 1
    leadership = LeaderTasks(replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._last_heard)
    assert [len(leadership.expire_due(group.now_ms + look, 0)) for look in range(3)] == [ENDED_AT_ONCE, 1, 0]


def test_session_silent_for_half_its_lease_counts_as_endangered() -> None:
    """The count is a metric. A keepalive resets it, and a pause of the leader does not raise it."""
    group = Group(size=1)
    leader = group.leader()
    replica = group.replicas[leader]
    heard, silent = group.open(leader, 1), group.open(leader, 2)
    leadership = LeaderTasks(replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._last_heard)
    half = group.now_ms + TTL_MS // 2
    assert leadership.count_in_jeopardy((heard, silent), half) == 0
    assert leadership.count_in_jeopardy((heard, silent), half + 1) == 2
    assert leadership.renew_lease(PendingKeepalive(None, heard, 1, half))
    assert leadership.count_in_jeopardy((heard, silent), half + 1) == 1
    leadership.expire_due(half + 60_000, 60_000)
    assert leadership.count_in_jeopardy((heard, silent), half + 60_000) == 0

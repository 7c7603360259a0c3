# SPDX-License-Identifier: Apache-2.0
"""A leader's periodic checks: expiring sessions and resetting namespaces, in batches and after a pause."""

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from replicas.machine import log_commands
from replicas.paxos.values import Ballot
from replicas.replica.leases import leader_tasks
from replicas.replica.leases.leader_tasks import ENDED_AT_ONCE, LastHeard, LeaderTasks, PendingKeepalive
from tests.replicas.machine.harness import Bench, Client, bench_of
from tests.replicas.replica.harness import TTL_MS, Group
from tests.replicas.replica.test_core import has_alive


def test_simultaneous_expiries_are_batched() -> None:
    """Many leases run out together after a power cut at a site. A session that is heard before its batch survives."""
    group = Group(size=1)
    leader = group.leader()
    replica = group.replicas[leader]
    sessions = [group.open(leader, connection) for connection in range(2 * ENDED_AT_ONCE + 50)]
    # All leases start at the same time, as under a new leader.
    replica._context.leadership = leadership = LeaderTasks(
        replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._leader.last_heard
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
    leadership = LeaderTasks(replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._leader.last_heard)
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
    leadership = LeaderTasks(replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._leader.last_heard)
    assert [len(leadership.expire_due(group.now_ms + look, 0)) for look in range(3)] == [ENDED_AT_ONCE, 1, 0]


def test_session_silent_for_half_its_lease_counts_as_endangered() -> None:
    """The count is a metric. A keepalive resets it, and a pause of the leader does not raise it."""
    group = Group(size=1)
    leader = group.leader()
    replica = group.replicas[leader]
    heard, silent = group.open(leader, 1), group.open(leader, 2)
    leadership = LeaderTasks(replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._leader.last_heard)
    half = group.now_ms + TTL_MS // 2
    assert leadership.count_in_jeopardy((heard, silent), half) == 0
    assert leadership.count_in_jeopardy((heard, silent), half + 1) == 2
    assert leadership.renew_lease(PendingKeepalive(None, heard, 1, half))
    assert leadership.count_in_jeopardy((heard, silent), half + 1) == 1
    leadership.expire_due(half + 60_000, 60_000)
    assert leadership.count_in_jeopardy((heard, silent), half + 60_000) == 0


def test_keepalive_is_not_acknowledged_if_expiry_is_proposed_during_its_confirmation() -> None:
    """The client would trust a lease that the log is about to end, and its lock would have two holders."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    replica = group.replicas[leader]
    group.send(leader, 7, wire.Keepalive(session, 1))
    group.pass_ms(TTL_MS - 100, step_ms=100)
    keepalive = wire.Keepalive(session, 2)
    replica.on_client_message(7, keepalive, codec.encode(keepalive))
    group.take(leader)
    replica.tick(group.now_ms + 110)  # the lease runs out before the followers have answered
    group.deliver_all()
    assert session not in replica.machine.sessions
    assert not has_alive(group, 7, 2)


def new_leader(bench: Bench) -> LeaderTasks:
    """Begins at time 0, and has heard none of the bench's sessions."""
    last_heard = LastHeard(bench.machine)
    last_heard.heard.clear()
    return LeaderTasks(bench.machine, Ballot(*bench.machine.ballot_in_force), TTL_MS, 0, last_heard)


def keepalive_of(client: Client, beat: int = 1) -> PendingKeepalive:
    return PendingKeepalive(None, client.id, beat, 0)


@pytest.mark.parametrize("is_expiring", [False, True])
def test_first_keepalive_is_acknowledged_after_its_entry_unless_the_session_is_expiring(is_expiring: bool) -> None:
    bench = bench_of()
    keepalive = keepalive_of(bench.open())
    leadership = new_leader(bench)
    assert not leadership.renew_lease(keepalive)
    (hears,) = leadership.take_entries()
    if is_expiring:
        assert leadership.expire_due(TTL_MS, 0)
    assert leadership.on_applied(bench.apply(hears), 0) == ([] if is_expiring else [keepalive])


def test_keepalives_that_wait_for_their_entry_are_listed_once_and_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_tasks, "HEARD_AT_ONCE", 2)
    bench = bench_of()
    clients = [bench.open() for _ in range(3)]
    leadership = new_leader(bench)
    for beat in 1, 2:
        for client in clients:
            leadership.renew_lease(keepalive_of(client, beat))
    entries = leadership.take_entries()
    assert [len(log_commands.codec.decode(entry).sessions) for entry in entries] == [2, 1]
    assert not leadership.due
    acknowledged = [each for entry in entries for each in leadership.on_applied(bench.apply(entry), 0)]
    assert acknowledged == [keepalive_of(client, 2) for client in clients]


def test_session_that_resumes_before_its_expiry_is_applied_gets_a_new_lease() -> None:
    bench = bench_of()
    client = bench.open()
    leadership = new_leader(bench)
    (expiry,) = leadership.expire_due(TTL_MS, 0)
    assert leadership.is_ending_sessions
    leadership.on_applied(bench.do(wire.Resume(client.id, client.nonce)), TTL_MS)
    leadership.on_applied(bench.apply(expiry), TTL_MS)
    assert leadership.serves(client.id)
    assert leadership.expire_due(2 * TTL_MS - 1, 0) == []
    (expiry,) = leadership.expire_due(2 * TTL_MS, 0)
    leadership.on_applied(bench.apply(expiry), 2 * TTL_MS)
    assert (leadership.serves(client.id), leadership.is_ending_sessions) == (False, False)


def idle_namespace() -> Bench:
    """Its only session has set an unnamed event, and has ended."""
    bench = bench_of()
    client = bench.open()
    client.attach("Event", "e", lifetime=wire.Lifetime.AUTOMATIC).set()
    client.close()
    return bench


def test_pause_of_the_leader_does_not_count_against_an_idle_namespace() -> None:
    leadership = new_leader(idle_namespace())
    assert leadership.expire_due(60_000, 60_000) == []
    assert leadership.expire_due(60_000 + TTL_MS - 1, 0) == []
    assert len(leadership.expire_due(60_000 + TTL_MS, 0)) == 1


def test_namespace_that_is_used_again_is_not_reset() -> None:
    bench = idle_namespace()
    leadership = new_leader(bench)
    bench.open()
    assert leadership.expire_due(TTL_MS, 0) == []


def test_session_whose_expiry_is_in_flight_has_no_time_left_to_show() -> None:
    group = Group(1)
    session = group.open(group.leader(), 7)
    leadership = group.replicas[1]._context.leadership
    assert leadership.expire_due(group.now_ms + TTL_MS, late_ms=0)
    assert leadership.jeopardy_ms(session, group.now_ms + TTL_MS) is None

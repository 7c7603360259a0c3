# SPDX-License-Identifier: Apache-2.0
"""Lease deadlines: a lease expires when it runs out, never earlier, and never because the leader was paused."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from dthreading.wire import messages as wire
from replicas.replica.leases.deadlines import Leases
from replicas.replica.leases.leader_tasks import ENDED_AT_ONCE, LeaderTasks, PendingKeepalive
from tests.histories import histories
from tests.replicas.replica.harness import TTL_MS, Group

ALL = 1000


def test_lease_expires_once_at_its_deadline() -> None:
    leases: Leases[int] = Leases()
    leases.renew(1, heard_ms=0, term_ms=100)
    assert leases.due(99, ALL) == []
    assert leases.due(100, ALL) == [1]
    assert leases.due(1000, ALL) == []
    assert leases.left_ms(1, 1000) is None


def test_renew_never_shortens_deadline() -> None:
    leases: Leases[int] = Leases()
    leases.renew(1, heard_ms=50, term_ms=100)
    leases.renew(1, heard_ms=0, term_ms=100)
    assert leases.due(149, ALL) == []
    assert leases.due(150, ALL) == [1]


def test_extend_all_postpones_existing_deadlines() -> None:
    """A paused leader could not hear keepalives, so every deadline moves by the length of the pause."""
    leases: Leases[int] = Leases()
    leases.renew(1, heard_ms=0, term_ms=100)
    leases.extend_all(1000)
    assert leases.due(1099, ALL) == []
    leases.renew(2, heard_ms=1099, term_ms=100)
    assert leases.due(1100, ALL) == [1]
    assert leases.left_ms(2, 1100) == 99
    assert leases.due(1199, ALL) == [2]


def test_dropped_lease_does_not_hide_new_shorter_one() -> None:
    leases: Leases[str] = Leases()
    leases.renew("a", heard_ms=0, term_ms=1000)
    leases.drop("a")
    leases.renew("a", heard_ms=0, term_ms=10)
    assert leases.due(10, ALL) == ["a"]
    assert leases.due(5000, ALL) == []


@given(
    histories(st.tuples(st.integers(0, 5), st.integers(0, 50), st.integers(1, 60), st.sampled_from("rdsq")), 80),
)
def test_leases_match_dict_model(steps: list[tuple[int, int, int, str]]) -> None:
    leases: Leases[int] = Leases()
    plain: dict[int, int] = {}
    now = slept = 0
    for key, advance, term, what in steps:
        now += advance
        if what == "r":
            leases.renew(key, now, term)
            plain[key] = max(plain.get(key, 0), now - slept + term)
        elif what == "d":
            leases.drop(key)
            plain.pop(key, None)
        elif what == "s":
            leases.extend_all(advance)
            slept += advance
        else:
            due = {other for other, deadline in plain.items() if deadline <= now - slept}
            most = 1 + term % 4
            found = leases.due(now, most)
            assert set(found) <= due
            assert len(found) == len(set(found)) == min(most, len(due))
            for other in found:
                del plain[other]
        assert leases._deadlines.keys() == plain.keys()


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
    assert leadership.expired(late - 1, 0) == []
    assert len(leadership.expired(late, 0)) == ENDED_AT_ONCE
    living = [session for session in sessions if leadership.serves(session)][::2]
    for session in living:
        assert leadership.heard(PendingKeepalive(None, session, 1, late))
    rest = 2 * ENDED_AT_ONCE + 50 - ENDED_AT_ONCE - len(living)
    ended = [len(leadership.expired(late + 20 * look, 0)) for look in range(1, 4)]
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
    assert leadership.expired(woken, 60_000) == []
    assert leadership.heard(PendingKeepalive(None, heard, 1, woken))
    assert len(leadership.expired(woken + 20, 0)) == 1
    assert (leadership.serves(heard), leadership.serves(silent)) == (True, False)


def test_idle_namespace_resets_are_batched() -> None:
    """Many namespaces go idle together when the sessions of a site end."""
    group = Group(size=1)
    leader = group.leader()
    replica = group.replicas[leader]
    for connection in range(ENDED_AT_ONCE + 1):
        group.say(leader, connection, wire.Open(b"nonce %d" % connection, TTL_MS, f"program {connection}", "a test"))
        (session,) = [said.session for said in group.said[connection] if isinstance(said, wire.Opened)]
        automatic = int(wire.Lifetime.AUTOMATIC)
        group.say(
            leader, connection, wire.Attach(session, 1, f"program {connection}", "e", "Event", (), automatic, True)
        )
        group.say(leader, connection, wire.Call(session, 0, 1, 1, "set", (), False))
        group.say(leader, connection, wire.Close(session))
    assert len(replica.machine.idle_namespaces) == ENDED_AT_ONCE + 1
    leadership = LeaderTasks(replica.machine, replica.paxos.ballot, 0, group.now_ms, replica._last_heard)
    assert [len(leadership.expired(group.now_ms + look, 0)) for look in range(3)] == [ENDED_AT_ONCE, 1, 0]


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
    assert leadership.heard(PendingKeepalive(None, heard, 1, half))
    assert leadership.count_in_jeopardy((heard, silent), half + 1) == 1
    leadership.expired(half + 60_000, 60_000)
    assert leadership.count_in_jeopardy((heard, silent), half + 60_000) == 0

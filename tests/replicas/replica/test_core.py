# SPDX-License-Identifier: Apache-2.0
"""The replica's rules for clients, leases and leaders, each tested with the interleaving that requires it."""

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from replicas.paxos import messages as paxos
from replicas.paxos.consensus import Timing
from replicas.replica.clients.forwarding import RETRY_MS
from replicas.replica.peer_messages import ConfirmKeepalive, Forward, KeepaliveConfirmed
from tests.replicas.replica.harness import TTL_MS, Group, other_than


def has_alive(group: Group, connection: int, beat: int) -> bool:
    """Whether that keepalive was acknowledged on that connection."""
    return any(isinstance(said, wire.Alive) and said.beat == beat for said in group.received.get(connection, []))


# --- forwarding


def test_call_through_follower_is_answered_by_follower() -> None:
    """The follower replies when it applies the entry itself."""
    group = Group()
    follower = other_than(group.leader())
    session = group.open(follower, 7)
    group.attach(follower, 7, session)
    group.send(follower, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    assert [reply.status for reply in group.replies(7)] == [wire.Status.OK]


def test_command_forwarded_to_dead_leader_is_resent() -> None:
    """A follower keeps a command until it has applied it, and forwards it to each new leader."""
    group = Group()
    leader = group.leader()
    follower = other_than(leader)
    session = group.open(follower, 7)
    group.attach(follower, 7, session)
    for other in group.replicas:
        group.cut |= {(leader, other), (other, leader)}
    group.send(follower, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    assert group.replies(7) == []
    group.pass_ms(4_000)
    assert [reply.status for reply in group.replies(7)] == [wire.Status.OK]


def test_pending_commands_go_to_new_leader_immediately() -> None:
    """A follower's client waits only for the election, not for the stream's retry timeout."""
    group = Group()
    leader = group.leader()
    follower = max(number for number in group.replicas if number != leader)
    session = group.open(follower, 7)
    group.attach(follower, 7, session)
    for other in group.replicas:
        group.cut |= {(leader, other), (other, leader)}
    group.send(follower, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    while group.replicas[follower].paxos.leader in {leader, None}:
        group.pass_ms(20)
    assert group.replicas[follower].paxos.leader != follower
    group.pass_ms(200)
    assert len(group.replies(7)) == 1


def test_lost_forward_is_retried() -> None:
    """A link may lose it silently, so the follower resends a command that stays unapplied."""
    group = Group()
    follower = other_than(group.leader())
    session = group.open(follower, 7)
    group.attach(follower, 7, session)
    group.held = {Forward}
    group.send(follower, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    group.queue.clear()
    group.held = set()
    group.pass_ms(2_500)
    assert len(group.replies(7)) == 1


def test_forwarded_commands_stay_ordered_after_loss() -> None:
    """The Attach is lost and the Call is not. Applied first, the Call would have an unknown handle."""
    group = Group()
    leader = group.leader()
    follower = other_than(leader)
    session = group.open(follower, 7)
    group.cut |= {(follower, leader)}
    group.attach(follower, 7, session)
    group.cut.clear()
    group.send(follower, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    assert group.replies(7) == []
    group.pass_ms(2_500)
    assert [reply.status for reply in group.replies(7)] == [wire.Status.OK]


def test_forwarding_gap_triggers_immediate_resend() -> None:
    """A call after a lost message does not wait for the retry timeout."""
    group = Group()
    leader = group.leader()
    follower = other_than(leader)
    session = group.open(follower, 7)
    group.attach(follower, 7, session)
    group.cut |= {(follower, leader)}
    group.send(follower, 7, wire.Detach(session, 9))
    group.cut.clear()
    group.pass_ms(RETRY_MS // 2)
    group.send(follower, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    group.pass_ms(RETRY_MS // 4)
    assert [reply.status for reply in group.replies(7)] == [wire.Status.OK]


def test_duplicate_call_after_reconnect_is_applied_once() -> None:
    """The call is sent to two replicas, and gives one grant and two replies."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session)
    call = wire.Call(session, 0, 1, 1, "acquire", (True, 1), False)
    group.send(leader, 7, call)
    group.replicas[leader].client_gone(7)
    follower = other_than(leader)
    group.send(follower, 8, wire.Resume(session, b"nonce 7"))
    group.send(follower, 8, call)
    assert group.replies(8) == group.replies(7)
    assert group.replicas[leader].machine.fence == 1


# --- which connection may use a session


@pytest.mark.parametrize("kind", ["call", "keepalive"])
def test_message_for_expired_session_is_not_blamed_on_client(kind: str) -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.replicas[leader].expire(session)
    group.deliver_all()
    call = wire.Call(session, 0, 1, 1, "acquire", (True, 1), False)
    group.send(leader, 7, call if kind == "call" else wire.Keepalive(session, 1))
    assert wire.Ended(session) in group.received[7]
    assert group.disconnected[7] == ""


def test_call_for_another_session_disconnects_client() -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.open(leader, 8)
    group.send(leader, 8, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    assert "not the connection's" in group.disconnected[8]
    assert 7 not in group.disconnected


def test_resume_with_wrong_nonce_is_rejected() -> None:
    """Only the sender is told, and the session's own client continues."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session)
    group.send(leader, 8, wire.Resume(session, b"a guess"))
    assert group.received[8][-1] == wire.Ended(session)
    group.send(leader, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    assert len(group.replies(7)) == 1


@pytest.mark.parametrize("how", ["open", "resume"])
def test_session_on_new_connection_drops_old_connection(how: str) -> None:
    """A client repeats an unanswered Open on a new connection, just as it does a Resume."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    again = wire.Open(b"nonce 7", TTL_MS, "test", "a test") if how == "open" else wire.Resume(session, b"nonce 7")
    group.send(leader, 8, again)
    assert "was resumed on another connection" in group.disconnected[7]
    group.attach(leader, 8, session)
    group.send(leader, 8, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    assert len(group.replies(8)) == 1
    assert not group.replies(7)


def test_lagging_follower_does_not_reject_new_session() -> None:
    """The session was just opened at another replica."""
    group = Group()
    leader = group.leader()
    follower = other_than(leader)
    group.cut |= {(leader, follower)}
    session = group.open(leader, 7)
    group.send(follower, 8, wire.Resume(session, b"nonce 7"))
    assert not group.received.get(8)
    group.cut.clear()
    group.pass_ms(3_000)
    assert any(isinstance(said, wire.Resumed) for said in group.received[8])


# --- leases


def test_keepalive_waits_for_fresh_quorum_round() -> None:
    """Else a deposed leader would extend leases that its successor has let expire."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.held = {paxos.Accepted}
    group.send(leader, 7, wire.Keepalive(session, 1))
    assert not has_alive(group, 7, 1)
    group.held = set()
    group.deliver_all()
    assert has_alive(group, 7, 1)


def test_leader_without_quorum_acknowledges_no_keepalive() -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    for other in group.replicas:
        group.cut |= {(leader, other), (other, leader)}
    group.send(leader, 7, wire.Keepalive(session, 1))
    group.pass_ms(2_000)
    assert not has_alive(group, 7, 1)


def test_silent_session_expires_and_its_lock_passes_on() -> None:
    group = Group()
    leader = group.leader()
    silent = group.open(leader, 7)
    group.attach(leader, 7, silent)
    group.send(leader, 7, wire.Call(silent, 0, 1, 1, "acquire", (True, 1), False))
    waiting = group.open(leader, 8)
    group.attach(leader, 8, waiting)
    group.send(leader, 8, wire.Call(waiting, 0, 1, 1, "acquire", (True, 1), True))
    for beat in range(1, 12):
        group.pass_ms(TTL_MS // 10)
        group.send(leader, 8, wire.Keepalive(waiting, beat))
        granted = [reply for reply in group.replies(8) if reply.status == wire.Status.OK]
        assert bool(granted) == (silent not in group.replicas[leader].machine.sessions)
    assert granted
    assert any(isinstance(said, wire.Ended) for said in group.received[7])


def test_keepalive_is_not_acknowledged_after_expiry_is_proposed() -> None:
    """Otherwise the client would trust a lease that the log is about to end."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    replica = group.replicas[leader]
    group.pass_ms(TTL_MS - 100)
    # In one iteration, the lease is found to have run out, and then its keepalive arrives.
    replica.tick(group.now_ms + 110)
    group.send(leader, 7, wire.Keepalive(session, 1))
    assert not has_alive(group, 7, 1)
    assert any(isinstance(said, wire.Ended) for said in group.received[7])


@pytest.mark.parametrize("dies", [False, True])
def test_resume_chosen_before_expire_keeps_session(dies: bool) -> None:
    """Resume raises the epoch, so the Expire is ignored. The session still expires later if its client stays silent."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    replica = group.replicas[leader]
    group.pass_ms(TTL_MS - 100)
    follower = other_than(leader)
    group.held = {Forward}
    group.send(follower, 8, wire.Resume(session, b"nonce 7"))
    forwards = [held for held in group.queue if isinstance(held[2], Forward)]
    group.queue.clear()
    group.held = set()
    # In one iteration, the Resume arrives, and then the lease is found to have run out.
    replica.on_peer_message(follower, forwards[0][2])
    replica.tick(group.now_ms + 110)
    group.deliver_all()
    assert session in replica.machine.sessions
    if dies:
        group.pass_ms(TTL_MS + 1000)
        assert session not in replica.machine.sessions
        return
    group.send(follower, 8, wire.Keepalive(session, 1))
    assert has_alive(group, 8, 1)


def test_new_leader_grants_full_lease() -> None:
    """It cannot know what its predecessor heard."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.pass_ms(TTL_MS - 1_000)
    for other in group.replicas:
        group.cut |= {(leader, other), (other, leader)}
    group.pass_ms(3_000)
    successor = max(
        (number for number in group.replicas if number != leader),
        key=lambda n: group.replicas[n]._context.leadership is not None,
    )
    assert group.replicas[successor]._context.leadership is not None
    assert session in group.replicas[successor].machine.sessions
    group.pass_ms(TTL_MS)
    assert session not in group.replicas[successor].machine.sessions


def test_expire_from_deposed_leader_is_ignored() -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    replica = group.replicas[leader]
    expire = replica._context.leadership
    assert expire is not None
    proposals = expire.expire_due(group.now_ms + TTL_MS, 0)
    assert proposals
    for other in group.replicas:
        group.cut |= {(leader, other), (other, leader)}
    group.pass_ms(3_000)
    group.cut.clear()
    successor = group.leader()
    group.replicas[successor].on_peer_message(leader, Forward(1, 0, tuple(proposals)))
    group.deliver_all()
    assert session in group.replicas[successor].machine.sessions


def test_leader_pause_does_not_expire_sessions() -> None:
    """The pause is added to every deadline, and the sockets are drained first."""
    group = Group(size=1)
    leader = group.leader()
    session = group.open(leader, 7)
    group.now_ms += 10 * TTL_MS
    group.replicas[leader].tick(group.now_ms)
    group.deliver_all()
    group.pass_ms(TTL_MS - 1_000)
    assert session in group.replicas[leader].machine.sessions
    group.pass_ms(2_000)
    assert session not in group.replicas[leader].machine.sessions


@pytest.mark.parametrize("heartbeat_ms", [100, 200, 500, 2_000])
def test_idle_time_between_heartbeats_is_not_a_pause(heartbeat_ms: int) -> None:
    """In an idle group only heartbeats wake the leader, and leases must still run out."""
    group = Group(size=1, timing=Timing(heartbeat_ms=heartbeat_ms, election_ms=3 * heartbeat_ms))
    leader = group.leader()
    replica = group.replicas[leader]
    session = group.open(leader, 7)
    over_ms = group.now_ms + TTL_MS
    while group.now_ms < over_ms + heartbeat_ms:
        assert session in replica.machine.sessions or group.now_ms >= over_ms
        group.now_ms = max(group.now_ms, replica.wake_ms) + 1
        replica.tick(group.now_ms)
        group.deliver_all()
    assert session not in replica.machine.sessions


def test_leader_pause_does_not_reset_namespaces() -> None:
    """No session could return to them during the pause."""
    group = Group(size=1)
    leader = group.leader()
    session = group.open(leader, 7)
    group.send(leader, 7, wire.Attach(session, 1, "test", "x", "Event", (), int(wire.Lifetime.AUTOMATIC), True))
    group.send(leader, 7, wire.Call(session, 0, 1, 1, "set", (), False))
    group.send(leader, 7, wire.Close(session))
    machine = group.replicas[leader].machine
    assert machine.registry.owners.idle
    group.now_ms += 60_000
    group.replicas[leader].tick(group.now_ms)
    group.pass_ms(4_000)
    assert ("test", "x") in machine.registry.objects, "four of the five seconds have passed"
    group.pass_ms(2_000)
    assert ("test", "x") not in machine.registry.objects


def test_keepalive_through_follower_needs_leader_confirmation() -> None:
    group = Group()
    follower = other_than(group.leader())
    session = group.open(follower, 7)
    group.held = {ConfirmKeepalive}
    group.send(follower, 7, wire.Keepalive(session, 1))
    assert not has_alive(group, 7, 1)
    group.held = {KeepaliveConfirmed}
    group.deliver_all()
    assert not has_alive(group, 7, 1)
    group.held = set()
    group.deliver_all()
    assert has_alive(group, 7, 1)


# --- disconnects and changes of leader


def test_disconnect_ends_session_only_after_close_at_end() -> None:
    group = Group()
    leader = group.leader()
    plain, exiting = group.open(leader, 7), group.open(leader, 8)
    group.send(leader, 8, wire.CloseAtEnd(exiting))
    group.replicas[leader].client_gone(7)
    group.replicas[leader].client_gone(8)
    group.deliver_all()
    assert list(group.replicas[leader].machine.sessions) == [plain]


def test_clients_are_told_leader_and_redirected_without_one() -> None:
    group = Group()
    leader = group.leader()
    follower = other_than(leader)
    group.open(follower, 7)
    third = other_than(leader, follower)
    for other in group.replicas:
        group.cut |= {(follower, other), (other, follower)}
    group.pass_ms(6_000)
    assert any(isinstance(said, wire.MoveOn) for said in group.received[7])
    group.cut.clear()
    group.pass_ms(2_000)
    assert [said for said in group.received[7] if isinstance(said, wire.Leader)][-1].address in {
        f"r{leader}",
        f"r{third}",
    }


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_replica_that_is_cut_off_tells_downloading_clients_that_it_has_no_leader(role: str) -> None:
    group = Group()
    replica = group.leader() if role == "leader" else other_than(group.leader())
    group.open(replica, 7)
    group.open(replica, 8)
    group.replicas[replica].set_client_full(7, is_full=True)
    group.replicas[replica].set_client_full(7, is_full=False)  # its reads have a turn, while answers are still held
    for other in group.replicas:
        group.cut |= {(replica, other), (other, replica)}
    group.pass_ms(2_500)
    assert group.received[7].count(wire.Leader("")) == 1
    assert wire.Leader("") not in group.received[8]


def test_delete_is_answered_when_applied() -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session)
    group.send(leader, 9, wire.Query(1, "delete", ("test", "x")))
    group.send(leader, 9, wire.Query(2, "delete", ("test", "x")))
    assert group.received[9] == [wire.QueryAnswer(1, True), wire.QueryAnswer(2, False)]


def test_concurrent_identical_deletes_are_both_answered() -> None:
    """Both queries give the same command."""
    group = Group()
    leader = group.leader()
    for number in (1, 2):
        query = wire.Query(number, "delete", ("test", "x"))
        group.replicas[leader].on_client_message(9, query, codec.encode(query))
    group.deliver_all()
    assert group.received[9] == [wire.QueryAnswer(1, False), wire.QueryAnswer(2, False)]


def test_delete_reply_is_specific_to_namespace() -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session)
    for connection, namespace in ((8, "test"), (9, "other")):
        query = wire.Query(1, "delete", (namespace, "x"))
        group.replicas[leader].on_client_message(connection, query, codec.encode(query))
    group.deliver_all()
    assert group.received[8] == [wire.QueryAnswer(1, True)]
    assert group.received[9] == [wire.QueryAnswer(1, False)]


def test_too_many_pending_commands_disconnect_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client is served up to the limit, and its earlier commands stay pending."""
    monkeypatch.setattr("replicas.replica.clients.routing.PENDING_PER_CONNECTION_MAX", 5)
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session)
    group.held = {paxos.Accept}
    for call_slot in range(5):
        group.send(leader, 7, wire.Call(session, call_slot, 1, 1, "acquire", (False, 1), False))
    assert 7 not in group.disconnected
    group.send(leader, 7, wire.Call(session, 5, 1, 1, "acquire", (False, 1), False))
    assert "PENDING_PER_CONNECTION_MAX = 5" in group.disconnected[7]
    group.held = set()
    group.deliver_all()
    assert group.replicas[leader].machine.fence == 1


def test_command_that_an_old_link_may_have_lost_is_forwarded_again_on_the_new_one() -> None:
    group = Group()
    leader = group.leader()
    follower = other_than(leader)
    session = group.open(follower, 7)
    group.attach(follower, 7, session)
    group.cut.add((follower, leader))
    group.send(follower, 7, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    group.cut.clear()
    for peer, replies in (other_than(leader, follower), 0), (leader, 1):
        group.replicas[follower].peer_linked(peer)
        group.deliver_all()
        assert len(group.replies(7)) == replies


def test_acknowledgement_in_the_name_of_another_session_ends_the_connection() -> None:
    group = Group(1)
    victim = group.open(group.leader(), 7)
    group.open(1, 8)
    group.send(1, 8, wire.Acknowledge(victim, ((0, 1),)))
    assert "which is not the connection's" in group.disconnected[8]


def test_requested_snapshot_is_due_at_once() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    assert not replica.due
    replica.request_snapshot()
    assert replica.due


def test_hooks_run_after_each_entry() -> None:
    group, slots = Group(1), []
    replica = group.replicas[group.leader()]
    replica.after_entry.append(lambda: slots.append(replica.machine.applied))
    assert [group.open(1, 7)] == slots


def test_connection_that_ends_before_its_session_opens_leaves_the_others_alone() -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.held = {paxos.Accepted}
    group.send(leader, 8, wire.Open(b"nonce 8", TTL_MS, "test", "a test"))
    group.replicas[leader].client_gone(8)
    group.held = set()
    group.send(leader, 7, wire.Keepalive(session, 1))
    assert has_alive(group, 7, 1)
    assert 8 not in group.received


def test_replica_names_a_leader_only_once_it_knows_one() -> None:
    group = Group()
    assert {(replica.leader_address, replica.is_ready_leader) for replica in group.replicas.values()} == {("", False)}
    leader = group.leader()
    for number, replica in group.replicas.items():
        assert (replica.leader_address, replica.is_ready_leader) == (f"r{leader}", number == leader)


def test_follower_of_a_new_leader_tells_its_clients() -> None:
    group = Group()
    first = group.leader()
    follower = other_than(first)
    group.open(follower, 7)
    group.replicas[first].paxos.hand_over(other_than(first, follower))
    group.pass_ms(100)
    assert group.received[7][-1] == wire.Leader(f"r{other_than(first, follower)}")


def test_only_replica_answers_in_the_same_output_as_it_writes_if_it_applies_before_the_sync() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.shell.applies_before_sync = True
    opening = wire.Open(b"nonce", TTL_MS, "test", "a test")
    replica.on_client_message(7, opening, codec.encode(opening))
    output = replica.take()
    assert output.persist
    assert wire.Opened in [type(message) for _, message in output.to_clients]


def test_tick_between_periodic_tasks_gives_consensus_the_time_and_runs_its_due_timer() -> None:
    group = Group()
    follower = group.replicas[other_than(group.leader())]
    group.pass_ms(100)
    follower.paxos.idle_until_ms = follower.paxos._election.deadline_ms = group.now_ms + 2
    follower.tick(group.now_ms + 1)
    assert follower.paxos._now_ms == group.now_ms + 1
    follower.tick(group.now_ms + 2)
    assert follower.paxos.role.name == "CANDIDATE"


def test_leader_wants_an_iteration_while_commands_wait_to_be_proposed() -> None:
    group = Group()
    leader = group.replicas[group.leader()]
    group.pass_ms(100)
    assert not leader.wants_iteration
    leader.submit_own(wire.Close(999))
    assert leader.wants_iteration


def test_own_command_belongs_to_no_connection() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.submit_own(wire.Close(999))
    assert replica.clients.connections == ()

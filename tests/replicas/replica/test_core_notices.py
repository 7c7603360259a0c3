# SPDX-License-Identifier: Apache-2.0
"""What a replica says while there is no leader, when it stops, and to a client whose session has ended."""

from dthreading.wire import messages as wire
from dthreading.wire.versions import OLDEST_SERVED
from replicas.replica.peer_messages import Forward, MemberQuery
from replicas.replica.progress import LEADERLESS_MS
from tests.replicas.replica.harness import Group, other_than


def test_client_is_sent_on_once_for_each_long_wait_for_a_leader() -> None:
    """An ordinary election must not scatter the clients."""
    group = Group()
    follower = other_than(group.leader())
    group.open(follower, 7)
    group.isolate(follower)
    while group.replicas[follower].paxos.leader is not None:
        group.pass_ms(100, step_ms=100)
    counts = []
    for span_ms in LEADERLESS_MS, 300, LEADERLESS_MS:
        group.pass_ms(span_ms, step_ms=100)
        counts.append(sum(isinstance(said, wire.MoveOn) for said in group.received[7]))
    assert counts == [0, 1, 2]


def test_client_that_resumes_an_ended_session_is_told_so() -> None:
    group = Group(1)
    session = group.open(group.leader(), 7)
    group.send(1, 7, wire.Close(session))
    group.send(1, 8, wire.Resume(session, b"nonce 7"))
    assert group.received[8] == [wire.Ended(session)]


def test_client_is_not_sent_on_while_there_is_a_leader() -> None:
    group = Group(1)
    group.open(group.leader(), 7)
    group.pass_ms(LEADERLESS_MS + 200, step_ms=100)
    assert not any(isinstance(said, wire.MoveOn) for said in group.received[7])


def test_replica_without_a_leader_keeps_its_commands_and_reports() -> None:
    group = Group(version=OLDEST_SERVED)
    replica = group.replicas[1]
    replica.submit_own(wire.Close(999))
    replica.tick(group.now_ms + 20)
    assert replica.paxos.leader is None
    assert not [message for _, message in replica.take().send_now if isinstance(message, Forward | MemberQuery)]


def test_replica_that_stops_sends_its_clients_on() -> None:
    group = Group()
    follower = other_than(group.leader())
    group.open(follower, 7)
    group.replicas[follower].hand_over()
    group.deliver_all()
    assert group.received[7][-1] == wire.MoveOn("this replica is stopping")

# SPDX-License-Identifier: Apache-2.0
"""Reads that bypass the log see their client's earlier commands and wait for nothing else."""

from types import SimpleNamespace

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.messages import Reply
from replicas.machine import log_commands
from replicas.paxos import messages as paxos
from replicas.paxos.values import Ballot
from replicas.replica.leases.leader_tasks import PendingKeepalive
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import ConfirmKeepalive
from tests.replicas.replica.harness import Group, other_than


def clients(group: Group) -> dict[int, int]:
    """Opens a session at each replica, on the connection with its number, and attaches all to one event."""
    sessions = {}
    for number in group.replicas:
        sessions[number] = group.open(number, number)
        group.attach(number, number, sessions[number], "Event")
    return sessions


def answers(group: Group, connection: int) -> dict[int, object]:
    """The replies' values by call slot."""
    return {said.call_slot: said.value for said in group.received[connection] if isinstance(said, Reply)}


def sets_and_asks(group: Group, number: int, session: int) -> None:
    """Sends both calls at once on two call slots, as a thread does after it has abandoned a call."""
    for call_slot, operation in enumerate(("set", "is_set")):
        call = wire.Call(session, call_slot, 1, 1, operation, (), False)
        group.replicas[number].on_client_message(number, call, codec.encode(call))
    group.deliver_all()
    group.pass_ms(500)


def successor(group: Group, former: int) -> int:
    """Isolates the leader, and returns its successor."""
    group.isolate(former)
    for _ in range(500):
        for number, replica in group.replicas.items():
            if number != former and replica._context.leadership is not None:
                return number
        group.pass_ms(20)
    raise AssertionError("nobody leads")


def test_read_sees_first_write_under_new_leader() -> None:
    """The new leader has proposed no command yet from which the read's slot could be derived."""
    group = Group()
    leader = group.leader()
    sessions = clients(group)
    number = successor(group, leader)
    sets_and_asks(group, number, sessions[number])
    assert answers(group, number) == {0: None, 1: True}


def test_read_does_not_wait_for_slots_of_earlier_leadership() -> None:
    """A deposed leader's proposals were lost. When it leads again, the log may never reach their slots."""
    group = Group()
    leader = group.leader()
    sessions = clients(group)
    replica = group.replicas[leader]
    group.isolate(leader)
    replica._leader.queued.extend(
        log_commands.codec.encode(log_commands.Expire(900 + number, 1, *replica.paxos.ballot)) for number in range(20)
    )
    group.deliver_all()
    other = successor(group, leader)
    (third,) = group.replicas.keys() - {leader, other}
    group.cut.clear()
    group.pass_ms(500)
    group.isolate(third)
    group.replicas[other].hand_over()
    group.pass_ms(1_000)
    assert replica._context.leadership is not None
    group.send(leader, leader, wire.Call(sessions[leader], 3, 1, 1, "is_set", (), False))
    group.pass_ms(300)
    assert answers(group, leader) == {3: False}


def test_read_of_newly_kept_lock_waits_for_give_back() -> None:
    """In the replicated state a kept lock is held, even if no thread holds it."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 1)
    group.attach(leader, 1, session, "Lock")

    def send(*calls: wire.Call) -> None:
        for call in calls:
            group.replicas[leader].on_client_message(1, call, codec.encode(call))
        group.deliver_all()
        group.pass_ms(500)

    send(wire.Call(session, 0, 1, 1, "keep", (77,), False), wire.Call(session, 1, 1, 1, "locked", (), False))
    assert wire.Recall(77) in group.received[1]
    send(wire.Call(session, 0, 2, 1, "give_back", (77, 0), False))
    assert answers(group, 1)[1] is False


def test_read_sees_earlier_write_of_its_session() -> None:
    """Both arrive in one iteration, so the write is not applied yet when the read arrives."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session, "Event")
    replica = group.replicas[leader]
    for number, operation in ((1, "set"), (2, "is_set")):
        call = wire.Call(session, number, 1, 1, operation, (), False)
        replica.on_client_message(7, call, codec.encode(call))
    group.deliver_all()
    assert {reply.call_slot: reply.value for reply in group.replies(7)} == {1: None, 2: True}


def test_leader_without_quorum_answers_no_read() -> None:
    """A successor may have been elected, and the value changed."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session, "Event")
    for other in group.replicas:
        group.cut |= {(leader, other), (other, leader)}
    group.send(leader, 7, wire.Call(session, 1, 1, 1, "is_set", (), False))
    group.pass_ms(2_000)
    assert group.replies(7) == []
    group.cut.clear()
    group.pass_ms(3_000)
    assert [reply.value for reply in group.replies(7)] == [False]


@pytest.mark.parametrize("successor", ["known at once", "unknown"])
@pytest.mark.parametrize("when", ["asked", "confirmed in the same iteration", "confirmed too early"])
def test_pending_read_survives_loss_of_leadership(when: str, successor: str) -> None:
    """The read goes through the log instead. Its client does not know of the change, and would not resend it."""
    group = Group()
    leader = group.leader()
    other = other_than(leader)
    session = group.open(leader, 7)
    group.attach(leader, 7, session, "Event")
    replica = group.replicas[leader]
    group.held = {paxos.Accepted}
    for call_slot, operation in ((1, "set"), (2, "is_set")):
        call = wire.Call(session, call_slot, 1, 1, operation, (), False)
        replica.on_client_message(7, call, codec.encode(call))
    group.deliver_all()
    answers = [(source, message) for source, _, message in group.queue]
    group.queue.clear()
    if when != "asked":
        for source, answer in answers:
            replica.on_peer_message(source, answer._replace(upto=replica.paxos.chosen))  # their disks are slower
    if when == "confirmed too early":
        group.take(leader)
        assert replica._context.leadership is not None
        assert replica._context.leadership._confirmed_reads
    chosen, higher = replica.paxos.chosen, Ballot(replica.paxos.ballot.round + 1, other)
    if successor == "unknown":
        replica.on_peer_message(other, paxos.Refuse(higher, 0))
    else:
        replica.on_peer_message(
            other, paxos.Accept(higher, chosen + 1, chosen + 1, b"", (), chosen, replica.paxos.chain, 0)
        )
    assert replica._context.leadership is None
    assert replica.paxos.leader == (None if successor == "unknown" else other)
    group.held = set()
    group.deliver_all()
    group.pass_ms(5_000)
    assert {reply.call_slot: reply.value for reply in group.replies(7)} == {1: None, 2: True}


def test_pending_read_does_not_revive_closed_connection() -> None:
    """The client repeats the read elsewhere. A recreated record of its connection would never be removed."""
    group = Group()
    leader = group.leader()
    session = group.open(leader, 5)
    group.attach(leader, 5, session)
    group.isolate(leader)
    group.send(leader, 5, wire.Call(session, 0, 1, 1, "locked", (), False))
    group.replicas[leader].client_gone(5)
    group.pass_ms(5_000)
    assert not group.replicas[leader].paxos.leads
    assert group.replicas[leader].clients.connections == ()


def test_reads_add_no_log_entries() -> None:
    group = Group()
    leader = group.leader()
    session = group.open(leader, 7)
    group.attach(leader, 7, session, "Event")
    applied = group.replicas[leader].machine.applied
    for number in range(1, 20):
        group.send(leader, 7, wire.Call(session, 1, number, 1, "is_set", (), False))
    assert len(group.replies(7)) == 19
    assert group.replicas[leader].machine.applied == applied


def test_read_that_consensus_declines_to_confirm_goes_through_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    group = Group()
    leader = group.leader()
    session = clients(group)[leader]
    replica = group.replicas[leader]
    before = replica.machine.applied
    monkeypatch.setattr(type(replica.paxos), "confirm", lambda *_: False)
    group.send(leader, leader, wire.Call(session, 0, 1, 1, "is_set", (), False))
    assert (answers(group, leader), replica.machine.applied) == ({0: False}, before + 1)


@pytest.mark.parametrize(
    ("source", "leader", "leads", "is_passed_on"),
    [(None, 2, False, True), (3, 2, False, False), (None, None, False, False), (None, 1, True, False)],
    ids=["own client", "client of a peer", "no leader", "leader that does not serve yet"],
)
def test_keepalive_is_passed_on_only_by_its_clients_replica_to_another_leader(
    source: int | None, leader: int | None, leads: bool, is_passed_on: bool
) -> None:
    replica = Group().replicas[1]
    context = replica._context
    context.paxos, context.leadership, context.output = (
        SimpleNamespace(leader=leader, leads=leads),
        None,
        ReplicaOutput(),
    )
    replica._reads.keepalive(PendingKeepalive(source, session=7, beat=1, heard_ms=0))
    assert context.output.send_now == [(2, ConfirmKeepalive(7, 1))] * is_passed_on


def test_read_is_not_answered_on_a_connection_that_its_client_has_left() -> None:
    group = Group()
    leader = group.leader()
    session = clients(group)[leader]
    group.held = {paxos.Accepted}
    group.send(leader, leader, wire.Call(session, 0, 1, 1, "is_set", (), False))
    group.replicas[leader].client_gone(leader)
    group.held = set()
    group.deliver_all()
    assert answers(group, leader) == {}

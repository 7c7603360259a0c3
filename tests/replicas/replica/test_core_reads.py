# SPDX-License-Identifier: Apache-2.0
"""Reads that bypass the log see their client's earlier commands and wait for nothing else."""

from __future__ import annotations

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.messages import Reply
from replicas.machine import log_commands
from replicas.objects.machine_limits import MACHINE_VERSION
from tests.replicas.replica.harness import Group


def clients(group: Group) -> dict[int, int]:
    """Opens a session at each replica, on the connection with its number, and attaches all to one event."""
    sessions = {}
    for number in group.replicas:
        sessions[number] = group.open(number, number)
        group.attach(number, number, sessions[number], "Event")
    return sessions


def answers(group: Group, connection: int) -> dict[int, object]:
    """The replies' values by call slot."""
    return {said.call_slot: said.value for said in group.said[connection] if isinstance(said, Reply)}


def sets_and_asks(group: Group, number: int, session: int) -> None:
    """Sends both calls at once on two call slots, as a thread does after it has abandoned a call."""
    for call_slot, operation in enumerate(("set", "is_set")):
        call = wire.Call(session, call_slot, 1, 1, operation, (), False)
        group.replicas[number].on_client_message(number, call, codec.encode(call))
    group.settle()
    group.pass_ms(500)


def successor(group: Group, former: int) -> int:
    """Isolates the leader, and returns its successor."""
    group.isolate(former)
    for _ in range(500):
        for number, replica in group.replicas.items():
            if number != former and replica._leadership is not None:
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
    replica._to_propose.extend(
        log_commands.codec.encode(log_commands.Expire(900 + number, 1, *replica.paxos.ballot)) for number in range(20)
    )
    group.settle()
    other = successor(group, leader)
    (third,) = group.replicas.keys() - {leader, other}
    group.cut.clear()
    group.pass_ms(500)
    group.isolate(third)
    group.replicas[other].hand_over()
    group.pass_ms(1_000)
    assert replica._leadership is not None
    group.say(leader, leader, wire.Call(sessions[leader], 3, 1, 1, "is_set", (), False))
    group.pass_ms(300)
    assert answers(group, leader) == {3: False}


def test_read_of_newly_kept_lock_waits_for_give_back() -> None:
    """In the replicated state a kept lock is held, even if no thread holds it."""
    group = Group(version=MACHINE_VERSION)
    leader = group.leader()
    session = group.open(leader, 1)
    group.attach(leader, 1, session, "Lock")

    def say(*calls: wire.Call) -> None:
        for call in calls:
            group.replicas[leader].on_client_message(1, call, codec.encode(call))
        group.settle()
        group.pass_ms(500)

    say(wire.Call(session, 0, 1, 1, "keep", (77,), False), wire.Call(session, 1, 1, 1, "locked", (), False))
    assert wire.Recall(77) in group.said[1]
    say(wire.Call(session, 0, 2, 1, "give_back", (77, 0), False))
    assert answers(group, 1)[1] is False

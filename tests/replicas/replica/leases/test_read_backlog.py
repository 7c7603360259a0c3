# SPDX-License-Identifier: Apache-2.0
"""A burst of reads is answered only as fast as its client receives the answers."""

from pathlib import Path

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.versions import MACHINE_VERSION
from replicas.replica.leases import reads
from tests.replicas.replica.harness import Group, other_than
from tests.replicas.replica.test_class_runner import Boxes

BURST = 100


class Readers(Group):
    """A group with the clients 1 and 2 at one replica, which are attached to one event."""

    def __init__(self, *, at_leader: bool = True) -> None:
        super().__init__(version=MACHINE_VERSION)
        self.at = self.leader() if at_leader else other_than(self.leader())
        self.core = self.replicas[self.at]
        self.sessions = {connection: self.open(self.at, connection) for connection in (1, 2)}
        for connection, session in self.sessions.items():
            self.attach(self.at, connection, session, "Event")

    def read(self, connection: int, count: int = BURST, handle: int = 1) -> None:
        """Has that many reads arrive in one iteration."""
        for call_slot in range(count):
            call = wire.Call(self.sessions[connection], call_slot, 1, handle, "is_set", (), False)
            self.core.on_client_message(connection, call, codec.encode(call))
        self.deliver_all()

    def settle(self) -> None:
        """Runs the iterations that the replica asks for, without any time passing."""
        self.deliver_all()
        while self.core.wants_iteration:
            self.deliver_all()


def test_reads_of_full_connection_wait_while_others_are_served() -> None:
    group = Readers()
    group.core.set_client_full(1, is_full=True)
    group.read(1)
    group.read(2)
    group.send(group.at, 1, wire.Keepalive(group.sessions[1], 1))
    group.settle()
    assert (len(group.replies(1)), len(group.replies(2))) == (0, BURST)
    assert wire.Alive(group.sessions[1], 1) in group.received[1]
    group.core.set_client_full(1, is_full=False)
    group.settle()
    assert [reply.call_slot for reply in group.replies(1)] == list(range(BURST))
    assert not group.core.due


def test_large_answers_are_spread_over_iterations_and_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "ANSWER_BYTES_AT_ONCE", 1)
    group = Readers()
    group.outputs[group.at].clear()
    group.read(1)
    group.read(2, 10)
    group.settle()
    outputs = [output.to_clients for output in group.outputs[group.at]]
    assert max(map(len, outputs)) == 2
    receivers = [connection for messages in outputs for connection, _ in messages]
    assert receivers[: BURST // 2].count(2) == 10
    assert receivers.count(1) == BURST


def test_burst_behind_its_attach_mostly_bypasses_the_log() -> None:
    group = Readers()
    before = group.core.machine.applied
    attach = wire.Attach(group.sessions[1], 2, "test", "y", "Event", (), 0, True)
    group.core.on_client_message(1, attach, codec.encode(attach))
    group.read(1, handle=2)
    group.pass_ms(200)
    assert [reply.value for reply in group.replies(1)] == [False] * BURST
    assert group.core.machine.applied - before <= reads.BURST_CALLS + 1


def test_burst_at_follower_is_logged_in_parts() -> None:
    group = Readers(at_leader=False)
    group.read(1)
    group.pass_ms(500)
    assert len(group.replies(1)) == BURST
    assert max(len(output.to_clients) for output in group.outputs[group.at]) <= reads.BURST_CALLS + reads.STARTED_MAX


def test_burst_of_methods_stops_when_connection_is_full(tmp_path: Path) -> None:
    boxes = Boxes(tmp_path)
    for call_slot in range(BURST):
        boxes.call(call_slot, "look", "all")
    boxes.replicas[boxes.at].set_client_full(1, is_full=True)
    boxes.run()
    assert len(boxes.answers()) == reads.BURST_CALLS + reads.STARTED_MAX
    boxes.replicas[boxes.at].set_client_full(1, is_full=False)
    boxes.deliver_all()
    boxes.run()
    assert len(boxes.answers()) == BURST


def test_waiting_reads_survive_change_of_leader_unless_withdrawn() -> None:
    group = Readers()
    group.core.set_client_full(1, is_full=True)
    group.read(1, 3)
    group.send(group.at, 1, wire.Withdraw(group.sessions[1], 1, 1, undo=True))
    group.core.hand_over()
    group.pass_ms(1_000)
    assert group.leader() != group.at
    group.core.set_client_full(1, is_full=False)
    group.settle()
    assert [reply.value for reply in group.replies(1)] == [wire.WITHDRAWN, False, False]


def test_client_with_too_many_waiting_reads_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "PENDING_PER_CONNECTION_MAX", BURST)
    group = Readers()
    group.core.set_client_full(1, is_full=True)
    group.read(1)
    assert not group.disconnected
    group.read(1, 1)
    assert "reads wait" in group.disconnected[1]
    group.core.client_gone(1)
    assert not group.core.due
    assert not group.core._reads.backlog.full


def test_reads_that_need_the_log_are_answered_although_they_were_put_off() -> None:
    """A follower logs every read, so its backlog starts one at a time."""
    group = Readers(at_leader=False)
    group.read(1, count=reads.BURST_CALLS + 3, handle=9)
    group.settle()
    assert len(group.replies(1)) == reads.BURST_CALLS + 3


def test_reads_that_were_put_off_are_due_once_their_connection_has_room() -> None:
    group = Readers()
    group.core.set_client_full(1, is_full=True)
    group.read(1, 1)
    group.core.set_client_full(1, is_full=False)
    assert group.core.due


def test_objects_of_one_connection_take_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "ANSWER_BYTES_AT_ONCE", 1)
    group = Readers()
    session = group.sessions[1]
    group.send(group.at, 1, wire.Attach(session, 2, "test", "y", "Event", (), 0, True))
    group.core.set_client_full(1, is_full=True)
    group.read(1, 5)
    group.send(group.at, 1, wire.Call(session, 9, 1, 2, "is_set", (), False))
    group.core.set_client_full(1, is_full=False)
    group.settle()
    assert [reply.call_slot for reply in group.replies(1)] == [0, 9, 1, 2, 3, 4]


def test_replica_wants_no_further_iteration_once_its_reads_are_answered() -> None:
    group = Readers()
    group.core.set_client_full(1, is_full=True)
    group.read(1, 1)
    group.core.set_client_full(1, is_full=False)
    for _ in range(2):
        group.core.take()
    assert not group.core.wants_iteration

# SPDX-License-Identifier: Apache-2.0
"""What a replica and its shell tell each other besides messages: losses, times, and work that is left."""

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.limits import KEEPALIVES_PER_LEASE
from replicas.machine import log_commands
from replicas.machine.garbage import FREED_AT_ONCE
from replicas.objects.clock import HostClocks
from replicas.paxos.messages import Accepted
from replicas.replica.admin.ages import SAMPLE_MS
from replicas.replica.audits import AUDIT_MS
from replicas.replica.core import PERIODIC_TASKS_MS, Replica
from replicas.replica.output import ServeSnapshot
from replicas.replica.peer_messages import AuditDigests, SnapshotRequest
from tests.replicas.replica.harness import TTL_MS, Group


@pytest.mark.parametrize("is_replayed", [False, True])
def test_expiry_counts_as_a_loss_unless_it_is_replayed_from_the_disk(is_replayed: bool) -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    session = group.open(1, 7)
    replica.shell.recovered_slot = replica.machine.applied + is_replayed
    replica.expire(session)
    group.deliver_all()
    assert not replica.machine.sessions
    assert replica.losses.expired == (not is_replayed)


def test_replica_records_when_the_leader_has_changed() -> None:
    group = Group()
    replica = group.replicas[group.leader()]
    group.pass_ms(100)
    replica.hand_over()
    group.deliver_all()
    assert {one.clients.leader_changed_ms for one in group.replicas.values()} == {group.now_ms}


@pytest.mark.parametrize("has_others", [False, True])
def test_replica_records_when_a_client_resumes_among_others(has_others: bool) -> None:
    group = Group(1)
    session = group.open(group.leader(), 7)
    if has_others:
        group.open(1, 8)
    group.send(1, 9, wire.Resume(session, b"nonce 7"))
    assert group.replicas[1].clients.link(9).resumed_ms == (group.now_ms if has_others else None)


def test_replica_records_when_the_next_keepalive_is_due() -> None:
    group = Group(1)
    session = group.open(group.leader(), 7)
    group.send(1, 7, wire.Keepalive(session, 1))
    assert group.replicas[1].clients.link(7).keepalive_due_ms == group.now_ms + TTL_MS // KEEPALIVES_PER_LEASE


def test_replica_gives_users_classes_the_time_of_its_host() -> None:
    group = Group(1)
    replica = Replica(
        paxos=group.replicas[1].paxos,
        machine=group.replicas[1].machine,
        namespace_term_ms=5_000,
        now_ms=0,
        life=0,
        clocks=lambda: HostClocks(boot=1, steady_us=0, host=2, wall_us=7_000_000),
    )
    assert replica._leader.timed_runner().now_ms == 7_000


def test_replica_wants_iterations_until_its_audit_is_digested(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.replica.audits.SLICE_BYTES", 1)
    group = Group()
    leader = group.leader()
    replica = group.replicas[leader]
    group.attach(leader, 7, group.open(leader, 7))
    (audit,) = replica._auditor.take_due(replica.machine, group.now_ms + AUDIT_MS)
    replica._auditor.begin(replica.machine, log_commands.codec.decode(audit))
    sent = []
    while replica.wants_iteration:
        assert replica.due
        sent += [type(message) for _, message in replica.take().send_now]
    assert sent.count(AuditDigests) == 2


def test_learner_counts_no_loss_of_the_entries_that_it_catches_up_with() -> None:
    group = Group(1)
    group.replicas[1].expire(group.open(group.leader(), 7))
    learner = group.replicas[group.join("r2")]
    group.pass_ms(200)
    assert learner.machine.applied == group.replicas[1].machine.applied
    assert (group.replicas[1].losses.expired, learner.losses.expired) == (1, 0)


def test_replica_samples_the_ages_of_its_entries() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    group.pass_ms(2 * SAMPLE_MS, step_ms=100)
    assert group.now_ms < replica._ages.due_ms
    due_ms = replica._ages.due_ms
    group.pass_ms(PERIODIC_TASKS_MS)
    assert replica._ages.due_ms == due_ms, "no sample is taken early"


def test_connection_of_a_process_that_has_exited_is_not_paused() -> None:
    """Its last messages must be read before its session ends."""
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.process_ended(group.open(1, 7))
    assert not replica.clients.may_pause(7)


def test_leader_wants_an_iteration_for_commands_that_it_has_yet_to_propose() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.submit_own(wire.Close(999))
    assert replica.wants_iteration
    group.deliver_all()
    assert not replica.wants_iteration


def test_request_for_a_snapshot_is_left_to_the_shell() -> None:
    replica, request = Group().replicas[1], SnapshotRequest(slot=5, offset=100)
    replica.on_peer_message(2, request)
    assert replica.take().snapshot == [ServeSnapshot(2, request)]


def test_periodic_tasks_free_what_the_state_no_longer_needs() -> None:
    group, dropped = Group(1), dict.fromkeys(range(FREED_AT_ONCE + 1))
    group.replicas[1].machine.garbage.add(dropped)
    group.pass_ms(PERIODIC_TASKS_MS)
    assert len(dropped) == 1


def test_replica_wakes_up_for_the_next_slice_of_a_scan_for_deadlocks() -> None:
    group = Group(1)
    replica = group.replicas[group.leader()]
    replica.deadlocks.scan = iter(())
    assert replica.wake_ms <= group.now_ms + PERIODIC_TASKS_MS < replica.paxos.wake_ms


def test_ages_are_not_sampled_before_the_leaders_own_entry_is_applied() -> None:
    """The entries of its predecessors would look new."""
    group = Group()
    group.held = {Accepted}
    while not any(replica.paxos.leads for replica in group.replicas.values()):
        group.pass_ms(20)
    group.pass_ms(40)
    assert [replica._ages.due_ms for replica in group.replicas.values()] == [0, 0, 0]

# SPDX-License-Identifier: Apache-2.0
"""Snapshots and audits of a long queue: their rows, and their pace."""

from __future__ import annotations

import pytest

from dthreading.wire import messages as wire
from replicas.machine.core import Machine
from replicas.objects.kinds.queue import SimpleQueue
from replicas.objects.kinds.stores import RUNS_SINCE
from replicas.replica import auditor, snapshot_policy
from replicas.replica.auditor import AUDIT_ENTRIES, AUDIT_MS
from replicas.replica.output import BeginSnapshot, SnapshotChunk
from replicas.replica.peer_messages import AuditDigests, MemberQuery
from replicas.replica.snapshot_policy import ENTRIES, ENTRY_WEIGHT, LOG_BYTES, SnapshotTaker
from tests.replicas.replica.harness import Group


class Backlog(Group):
    """A group that stays at its machine version, with one queue and a client at its leader."""

    def __init__(self, size: int = 3, kind: str = "Queue", version: int = RUNS_SINCE) -> None:
        super().__init__(size, version=version)
        self.held = {MemberQuery}
        self.chief = self.leader()
        self.session = self.open(self.chief, 1)
        self.attach(self.chief, 1, self.session, kind, 0, False)
        self.calls = 0

    def put(self, size: int, count: int = 1) -> None:
        for _ in range(count):
            self.calls += 1
            arguments = (True, bytes(size), self.calls % 7)
            self.say(self.chief, 1, wire.Call(self.session, 0, self.calls, 1, "put", arguments, False))

    def use_for(self, span_ms: int) -> None:
        """Advances the clock, with a small put every second."""
        for _ in range(0, span_ms, 1000):
            self.say(self.chief, 1, wire.Keepalive(self.session, 1))
            self.put(1)
            self.pass_ms(1000, step_ms=50)

    def audits(self) -> int:
        sent = [message for output in self.outputs[self.chief] for _, message in output.send_now]
        return len({message.slot for message in sent if isinstance(message, AuditDigests)})


def queue_of(machine: Machine) -> SimpleQueue:
    found = machine.find("test", "x")
    assert isinstance(found, SimpleQueue)
    return found


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize(("version", "rows"), [(RUNS_SINCE - 1, 100), (RUNS_SINCE, 1)])
def test_snapshot_has_runs_only_in_a_group_that_knows_them(kind: str, version: int, rows: int) -> None:
    group = Backlog(kind=kind, version=version)
    group.put(10, 100)
    machine = group.replicas[group.chief].machine
    assert len(list(queue_of(machine).dump_rows())) == rows
    restored = Machine.restore([machine.dump()])
    assert restored.dump() == machine.dump()
    assert list(queue_of(restored).store.dump_rows()) == list(queue_of(machine).store.dump_rows())
    assert queue_of(restored).usage.bytes == 1000


def test_snapshots_of_growing_queue_add_up_to_twice_its_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_policy, "LOG_BYTES", 100_000)
    group = Backlog(1)
    for _ in range(100):
        group.put(50_000)
        while group.replicas[1].wants_iteration:
            group.settle()
    works = [work for output in group.outputs[1] for work in output.snapshot]
    assert sum(isinstance(work, BeginSnapshot) for work in works) >= 5
    assert sum(len(work.data) for work in works if isinstance(work, SnapshotChunk)) <= 2 * 100 * 50_000


@pytest.mark.parametrize("is_fetched", [False, True])
@pytest.mark.parametrize(("size", "entries"), [(LOG_BYTES, 0), (0, ENTRIES)])
def test_snapshot_waits_until_log_outweighs_loaded_one(is_fetched: bool, size: int, entries: int) -> None:
    loaded = 3 * (size + ENTRY_WEIGHT * entries)
    taker = SnapshotTaker(0) if is_fetched else SnapshotTaker(7, loaded)
    if is_fetched:
        taker.restart(7, loaded)
    taker.applied(2 * size, 2 * entries)
    assert not taker.busy
    taker.applied(size, entries)
    assert taker.busy


def test_requested_snapshot_does_not_wait() -> None:
    taker = SnapshotTaker(7, 10**12)
    taker.want()
    assert taker.busy


def test_pause_after_audit_grows_with_its_weight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auditor, "WEIGHT_PER_MS", 10)
    group = Backlog()
    group.put(10 * 3 * AUDIT_MS)
    group.use_for(3 * AUDIT_MS + AUDIT_MS // 2)
    assert group.audits() == 1
    group.use_for(AUDIT_MS)
    assert group.audits() == 2


def test_entries_between_audits_grow_with_their_weight() -> None:
    group = Backlog()
    group.put(auditor.WEIGHT_PER_ENTRY * AUDIT_ENTRIES * 3 // 2)
    group.use_for(AUDIT_MS + 1000)
    for batch, expected in enumerate((1, 2)):
        for number in range(AUDIT_ENTRIES):
            group.replicas[group.chief]._submit(b"%d %d" % (batch, number), None)
        group.pass_ms(500)
        assert group.audits() == expected

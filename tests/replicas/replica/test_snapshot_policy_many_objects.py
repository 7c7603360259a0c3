# SPDX-License-Identifier: Apache-2.0
"""How often a replica with many small objects takes a snapshot."""

import pytest

from replicas.replica import snapshots
from replicas.replica.core import Replica
from replicas.replica.snapshots import CHANGES_PER_OBJECT, ELEMENTS, LOG_BYTES, QUIET_MS, SnapshotTaker
from tests.replicas.machine.harness import Bench
from tests.replicas.replica.harness import Group

OBJECTS = 100


@pytest.mark.parametrize("origin", ["written", "loaded", "fetched"])
def test_snapshot_waits_for_entries_in_proportion_to_objects(monkeypatch: pytest.MonkeyPatch, origin: str) -> None:
    """`origin` is how the replica has got its last snapshot."""
    monkeypatch.setattr(snapshots, "ENTRIES", 10)
    bench = Bench()
    client = bench.open("client")
    for number in range(OBJECTS):
        client.attach("Event", f"event {number}")
    machine = bench.machine
    core = Group().replicas[1]
    paxos = core.paxos
    core.snapshot_installed(machine.applied, paxos.configuration, 0, paxos.promised, machine)
    if origin == "written":
        taker = SnapshotTaker(0)
        taker.want()
        while taker.busy:
            taker.work(machine, paxos)
    elif origin == "loaded":
        taker = Replica(paxos=paxos, machine=machine, namespace_term_ms=5_000, now_ms=0, life=0)._snapshots
    else:
        taker = core._snapshots

    taker.count_applied(0, entries=CHANGES_PER_OBJECT * OBJECTS - 1)
    assert not taker.busy
    taker.count_applied(0)
    assert taker.busy


def test_snapshot_waits_for_elements_in_proportion_to_objects() -> None:
    taker = SnapshotTaker(7, objects=ELEMENTS)
    for _ in range(CHANGES_PER_OBJECT):
        assert not taker.busy
        taker.count_applied(0, elements=ELEMENTS)
    assert taker.busy


def test_limit_on_bytes_does_not_grow_with_objects() -> None:
    taker = SnapshotTaker(7, objects=1_000_000)
    taker.count_applied(LOG_BYTES)
    assert taker.busy


def test_quiet_replica_with_many_objects_takes_snapshot_sooner() -> None:
    taker = SnapshotTaker(7, objects=1_000_000)
    taker.count_applied(0, entries=1_000_000)
    taker.tick(0)
    assert not taker.busy
    taker.tick(QUIET_MS)
    assert taker.busy

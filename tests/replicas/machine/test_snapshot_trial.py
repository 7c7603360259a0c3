# SPDX-License-Identifier: Apache-2.0
"""The trial of a snapshot finds what a replica could not load, and nothing else, with little memory."""

import tracemalloc
from collections.abc import Iterator
from typing import Any

import pytest

from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.messages import Lifetime
from replicas.machine import snapshot_trial
from replicas.machine.bugs import ObjectIdentity
from replicas.machine.core import Machine
from replicas.machine.snapshot_records import RecordType, split_records
from replicas.machine.snapshot_trial import faults_in
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.owners import process_key
from replicas.objects.registry import Registry
from tests.replicas.machine.harness import Bench
from tests.replicas.machine.test_lenient_loader import busy_machine, joined, plant


@pytest.fixture(params=[1, snapshot_trial.WINDOW_WEIGHT], ids=["a window for each row", "usual windows"])
def windows(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_trial, "WINDOW_WEIGHT", request.param)
    monkeypatch.setattr(snapshot_trial, "CALLS_AT_ONCE", min(request.param, snapshot_trial.CALLS_AT_ONCE))


@pytest.mark.usefixtures("windows")
@pytest.mark.parametrize("seed", range(5))
def test_snapshot_of_a_random_log_has_no_fault(seed: int) -> None:
    assert faults_in([busy_machine(seed).dump()]) == {}


@pytest.mark.usefixtures("windows")
@pytest.mark.parametrize("method", ["load", "load_row", "restored"])
def test_bug_in_one_object_is_blamed_on_that_object_alone(method: str) -> None:
    whole = busy_machine()
    snapshot = [whole.dump()]
    victims = [obj for obj in whole.registry.numbers.values() if method != "load_row" or list(obj.dump_rows())]
    assert victims
    for victim in victims:
        with pytest.MonkeyPatch.context() as patch:
            plant(patch, victim, method, KeyError("planted"))
            assert [fault.subject for fault in faults_in(snapshot).values()] == [ObjectIdentity.of(victim)]


def test_error_of_the_host_is_no_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = busy_machine()
    plant(monkeypatch, next(iter(whole.registry.numbers.values())), "load", MemoryError())
    with pytest.raises(MemoryError):
        faults_in([whole.dump()])


def test_handle_of_a_missing_object_is_a_fault() -> None:
    bodies = list(split_records([busy_machine().dump()]))
    at = next(at for at, body in enumerate(bodies) if unpack_state(body)[0] == RecordType.SESSION)
    bodies.insert(at + 1, pack_state((RecordType.HANDLE, 999, 123_456, None)))
    with pytest.raises(KeyError):
        Machine.restore(joined(bodies))
    assert [fault.error for fault in faults_in(joined(bodies)).values()] == ["KeyError(123456)"]


def large_queue(items: int) -> list[bytes]:
    bench = Bench()
    queue = bench.open().attach("Queue", "jobs", 0, False)
    for number in range(items):
        queue.put(False, b"%08d" % number + bytes(20_000))
    writer = bench.machine.snapshot()
    return list(iter(lambda: writer.step(65_536), b""))


def test_bug_in_the_last_row_of_a_large_object_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot = large_queue(300)
    load_row = KINDS["Queue"].load_row

    def planted(self: Any, row: Any) -> None:
        assert b"00000299" not in pack_state(row)
        load_row(self, row)

    monkeypatch.setattr(KINDS["Queue"], "load_row", planted)
    assert [fault.subject.name for fault in faults_in(snapshot).values()] == ["jobs"]


def test_memory_does_not_grow_with_an_object() -> None:
    chunks: Iterator[bytes] = iter(large_queue(1500))  # 30 MB
    tracemalloc.start()
    try:
        assert faults_in(chunks) == {}
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 6 * snapshot_trial.WINDOW_WEIGHT


def awaited_events(calls: int, events: int) -> list[bytes]:
    """The records of a snapshot in which that many calls wait."""
    client = Bench().open()
    handles = [client.attach("Event", f"event {number}") for number in range(events)]
    for call in range(calls):
        handles[call % events].parked("wait")
    return list(split_records([client.bench.machine.dump()]))


@pytest.mark.slow
@pytest.mark.parametrize("events", [1, 100])
def test_waiting_call_takes_little_more_memory_than_its_records(monkeypatch: pytest.MonkeyPatch, events: int) -> None:
    monkeypatch.setattr(snapshot_trial, "CALLS_AT_ONCE", 100)
    monkeypatch.setattr(snapshot_trial, "WINDOW_WEIGHT", 50_000)

    def peak_bytes(calls: int) -> int:
        snapshot = joined(awaited_events(calls, events))
        tracemalloc.start()
        try:
            assert faults_in(snapshot) == {}
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak_bytes(4000) - peak_bytes(1000) < 3000 * 200


@pytest.mark.usefixtures("windows")
@pytest.mark.parametrize("damage", ["no call slot", "no place", "unknown operation", "unknown queue"])
def test_fault_of_the_last_waiting_call_is_found(damage: str) -> None:
    records = [unpack_state(body) for body in awaited_events(10, 1)]
    last = {record[0]: at for at, record in enumerate(records)}
    wait, queued = records[last[RecordType.WAIT]], records[last[RecordType.QUEUED]]
    if damage == "unknown operation":
        records[last[RecordType.WAIT]] = (*wait[:4], "unknown", *wait[5:])
    elif damage == "unknown queue":
        records[last[RecordType.QUEUED]] = (RecordType.QUEUED, 99, *queued[2:])
    else:
        del records[last[RecordType.QUEUED if damage == "no place" else RecordType.CALL_SLOT]]
    assert faults_in(joined(list(map(pack_state, records))))


def kept_lock(keepers: int) -> Machine:
    """As a service leaves it that forks for each job."""
    bench = Bench()
    bench.open().attach("Lock", "lock", lifetime=Lifetime.AUTOMATIC)
    for process in map(process_key, map(str, range(keepers))):
        bench.machine.registry.owners.join(process, slot=1)
        bench.machine.registry.keep(process, bench.object("lock"))
    return bench.machine


def test_many_keepers_of_an_object_are_not_held_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    snapshot = kept_lock(3000).dump()
    copies: list[Replicated] = []
    held: list[int] = []
    add = Registry.add

    def counting(self: Registry, obj: Replicated) -> None:
        copies.append(obj)
        held.append(sum(len(copy.keepers) for copy in copies))
        add(self, obj)

    monkeypatch.setattr(Registry, "add", counting)
    assert faults_in([snapshot]) == {}
    assert sum(held) == 3000
    assert max(held) < 1500


@pytest.mark.parametrize("missing", [0, 1024, 2999])
def test_missing_owner_among_many_keepers_is_a_fault(missing: int) -> None:
    machine = kept_lock(3000)
    del machine.registry.owners[process_key(str(missing))]
    assert [fault.subject.name for fault in faults_in([machine.dump()]).values()] == ["lock"]

# SPDX-License-Identifier: Apache-2.0
"""Crash recovery: storage returns what it acknowledged, plus all or none of the step in progress."""

import contextlib
import errno
import random

import pytest

from replicas.paxos.values import Ballot, Promised
from replicas.storage import Storage, StorageFailed
from replicas.storage.end_mark import END_MARK_NAME
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.replicas.storage.harness import (
    SEGMENT_BYTES,
    Beside,
    Run,
    View,
    accepted,
    formatted,
    open_storage,
    reopen,
    view_of,
)

SIMULATION_RUNS = 8
"""The number of random outcomes tried for a crash at each point."""


def check(simulation: SimulatedDisk, run: Run) -> View:
    """Recovers after a crash and compares the result. Then appends to the log, which must still be usable."""
    storage = open_storage(simulation)
    view = view_of(storage)
    assert view in (run.before.view(), run.after.view())
    durable = storage.recovered.durable
    assert durable.snapshot_slot <= durable.chosen <= max(run.after.chosen, durable.snapshot_slot)
    if view.identity is None:
        return view
    last = view.entries[-1].slot if view.entries else durable.snapshot_slot
    more = [accepted(last + 1, b"after the crash" * 50), Promised(Ballot(1000, 1))]
    storage.sync(more)
    simulation.crash()
    again = view_of(open_storage(simulation))
    assert again == view._replace(promised=Ballot(1000, 1), entries=(*view.entries, more[0]))
    return view


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(6))
def test_power_cut_at_any_operation_keeps_acknowledged_records(seed: int) -> None:
    """The step in progress survives completely or not at all. Each crash is tried with several random outcomes for the
    unsynced sectors and names.
    """
    disk = SimulatedDisk(random.Random(seed))
    run = Run(disk, random.Random(seed))
    states = 0

    def crash_here() -> None:
        nonlocal states
        for simulation_seed in range(SIMULATION_RUNS):
            simulation = disk.clone(random.Random(seed * 1_000_003 + disk.operations * 101 + simulation_seed))
            simulation.crash()
            check(simulation, run)
            states += 1

    disk.observer = crash_here
    run.go(40)
    crash_here()
    assert states > 800
    assert run.before.last > 40


@pytest.mark.parametrize("seed", range(4))
def test_power_cut_with_concurrent_threads_keeps_acknowledged_records(seed: int) -> None:
    """A batch holds only the records appended before its sync began, and a snapshot that finishes meanwhile drops
    nothing that only the pending batch would hold.
    """
    disk = SimulatedDisk(random.Random(seed))
    run = Beside(disk, random.Random(seed))

    def crash_here() -> None:
        for simulation_seed in range(2):
            simulation = disk.clone(random.Random(seed * 1_000_003 + disk.operations * 101 + simulation_seed))
            simulation.crash()
            check(simulation, run)
        run.meanwhile()

    disk.observer = crash_here
    run.go(60)
    assert run.met > 10
    assert run.before.last > 40


@pytest.mark.parametrize("seed", range(40))
def test_crash_during_recovery_loses_nothing(seed: int) -> None:
    rng = random.Random(seed)
    disk = SimulatedDisk(rng)
    run = Run(disk, rng)
    run.go(5)
    for _ in range(30):
        disk.cut_power_after = rng.randint(0, 12)
        with contextlib.suppress(PowerCut):
            run.go(20)
        disk.crash()
        for _ in range(rng.randint(0, 3)):
            disk.cut_power_after = rng.randint(0, 4)
            with contextlib.suppress(PowerCut):
                open_storage(disk)
            disk.crash()
        run.reopen()
        view = view_of(run.storage)
        assert view in (run.before.view(), run.after.view())
        run.before = run.after if view == run.after.view() else run.before
    assert run.before.last > 20


def test_recovery_after_kill_makes_unsynced_batch_durable() -> None:
    """A process killed between a write and its sync leaves a readable batch. The next process acts on that batch, so it
    must sync it first.
    """
    disk = SimulatedDisk(random.Random(1))
    storage = formatted(disk)
    disk.cut_power_after = 1  # the write completes, but the sync does not
    with pytest.raises(PowerCut):
        storage.sync([accepted(1)])
    disk._off, disk.cut_power_after = False, None  # only the process was killed, not the machine
    assert [told.slot for told in view_of(reopen(disk)).entries] == [1]
    for seed in range(30):
        simulation = disk.clone(random.Random(seed))
        simulation.crash()
        assert [told.slot for told in view_of(open_storage(simulation)).entries] == [1]


def test_failed_sync_is_fatal_and_not_retried() -> None:
    """After EIO the kernel may mark the pages clean, so a second sync would succeed without writing them."""
    disk = SimulatedDisk(random.Random(1))
    storage = formatted(disk)
    storage.sync([accepted(1)])
    disk.fail_after = 1
    with pytest.raises(StorageFailed, match="Input/output error"):
        storage.sync([accepted(2)])
    operations = disk.operations
    for attempt in (
        lambda: storage.sync([]),
        storage.prepare,
        lambda: storage.sync([accepted(3)]),
        lambda: storage.form(b"x"),
    ):
        with pytest.raises(StorageFailed):
            attempt()
    assert disk.operations == operations


@pytest.mark.parametrize("seed", range(30))
def test_recovery_after_failed_sync_returns_only_durable_data(seed: int) -> None:
    """The page cache may show a batch that the disk does not have."""
    disk = SimulatedDisk(random.Random(seed))
    storage = formatted(disk)
    disk.fail_after = 1
    with pytest.raises(StorageFailed):
        storage.sync([accepted(1, b"x" * 2000)])
    view = view_of(reopen(disk))
    assert [told.slot for told in view.entries] in ([], [1])
    disk.crash()
    assert view_of(open_storage(disk)) == view


@pytest.mark.parametrize("seed", range(20))
def test_torn_tail_is_zeroed_again_after_failed_zeroing(seed: int) -> None:
    """After the failure, the cache shows zeros where the disk may still have the torn batch. Its sectors could reappear
    after a later batch, and make a healthy log look corrupt.
    """
    disk = SimulatedDisk(random.Random(seed))
    storage = formatted(disk)
    storage.sync([accepted(1, b"torn" * 700)])
    disk.kill()
    disk.open("log-0000000001").write_durable(0, bytes(512))  # as if its first sector had never been written
    disk.remove(END_MARK_NAME)
    disk.fail_after = 7  # the directory is synced, six sectors are zeroed; their sync fails
    with pytest.raises(StorageFailed):
        open_storage(disk)
    assert not disk.contents("log-0000000001").strip(b"\0")
    disk.fail_after = None
    storage = reopen(disk)
    storage.sync([accepted(1, b"small")])
    disk.crash()
    assert view_of(open_storage(disk)).entries == (accepted(1, b"small"),)


@pytest.mark.parametrize("seed", range(20))
def test_segment_is_not_used_after_failed_enlargement(seed: int) -> None:
    """The disk fails while a prepared segment is enlarged for a large batch, so its new size is not durable. If it were
    used, a power cut could truncate an acknowledged batch.
    """
    disk = SimulatedDisk(random.Random(seed))
    storage = formatted(disk)
    while storage.prepare():
        pass
    large = [accepted(1, b"v" * 5 * SEGMENT_BYTES)]
    disk.fail_after = 1  # the zeros are written; their sync fails
    with pytest.raises(StorageFailed):
        storage.sync(large)
    disk.fail_after = None
    storage = reopen(disk)
    storage.sync(large)
    disk.crash()
    assert view_of(open_storage(disk)).entries == (large[0],)


@pytest.mark.parametrize("seed", [*range(20), 1015, 1017, 1044])
def test_failed_write_or_sync_raises_storage_failed_and_loses_nothing(seed: int) -> None:
    rng = random.Random(seed)
    disk = SimulatedDisk(rng)
    run = Run(disk, rng)
    run.go(3)
    for _ in range(15):
        disk.fail_after = rng.randint(0, 15)
        try:
            run.go(20)
        except StorageFailed:
            pass
        else:
            disk.fail_after = None
        disk.crash() if rng.random() < 0.5 else disk.kill()
        disk.fail_after = None
        run.storage = open_storage(disk)
        view = view_of(run.storage)
        assert view in (run.before.view(), run.after.view())
        run.before = run.after if view == run.after.view() else run.before


def test_full_disk_is_fatal_and_loses_nothing() -> None:
    """Once there is room again, the directory opens with all acknowledged records."""
    disk = SimulatedDisk(random.Random(1), capacity=60_000)
    run = Run(disk, random.Random(5))
    with pytest.raises(StorageFailed, match=r"No space left"):
        run.go(2000)
    disk.kill()
    disk.capacity = None
    run.storage = open_storage(disk)
    assert view_of(run.storage) in (run.before.view(), run.after.view())
    run.before = run.after if view_of(run.storage) == run.after.view() else run.before
    run.go(50)


def test_open_raises_storage_failed_on_disk_error() -> None:
    disk = SimulatedDisk(random.Random(1))
    storage = formatted(disk)
    storage.sync([accepted(1)])
    disk.kill()
    disk.fail_after = 0
    with pytest.raises(StorageFailed, match=f"Errno {errno.EIO}"):
        open_storage(disk)
    assert view_of(open_storage(disk)).entries == (accepted(1),)  # the lock was released


def test_format_is_atomic() -> None:
    """A directory whose formatting was interrupted counts as empty, and can be formatted again."""
    outcomes = set()
    for moment in range(30):
        for seed in range(20):
            disk = SimulatedDisk(random.Random(seed))
            disk.cut_power_after = moment
            with contextlib.suppress(PowerCut):
                formatted(disk)
            disk.crash()
            storage = open_storage(disk)
            outcomes.add(storage.identity is None)
            if storage.identity is None:
                storage.format(b"again" * 3)
            storage.sync([accepted(1)])
            assert isinstance(reopen(disk), Storage)
    assert outcomes == {True, False}

# SPDX-License-Identifier: Apache-2.0
"""The write-ahead log: one write and sync per batch, creation and removal of segments, and bounded growth."""

import functools
import itertools
import random
import threading

import pytest

from replicas.paxos.values import Ballot, ChosenTo, Entry, Promised
from replicas.storage import Storage, StorageFailed
from replicas.storage.segments import ZEROING_SLICE_BYTES
from tests.faults.sim.core.disk import SimulatedDisk
from tests.replicas.storage.harness import (
    INCARNATION,
    SEGMENT_BYTES,
    accepted,
    formatted,
    header,
    open_storage,
    reopen,
    take_snapshot,
    view_of,
)


def segments(disk: SimulatedDisk) -> list[str]:
    return [name for name in disk.names() if name.startswith("log-")]


def test_batch_costs_one_write_and_one_sync() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    before = disk.operations
    storage.sync([Promised(Ballot(1, 1)), accepted(1), accepted(2), ChosenTo(1)])
    assert disk.operations == before + 2
    view = view_of(reopen(disk))
    assert view.promised == Ballot(1, 1)
    assert view.entries == (accepted(1), accepted(2))


def test_empty_sync_does_no_io() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    before = disk.operations
    storage.sync([])
    assert disk.operations == before


def test_chosen_marker_is_written_with_next_batch() -> None:
    """Nothing waits for the marker, so it causes no batch of its own."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(1), accepted(2)])
    before = disk.operations
    storage.sync([ChosenTo(2)])
    assert disk.operations == before
    assert reopen(disk).recovered.durable.chosen == 0
    storage = reopen(disk)
    storage.sync([ChosenTo(2)])
    storage.sync([accepted(3)])
    assert reopen(disk).recovered.durable.chosen == 2


def test_latest_value_of_a_slot_wins() -> None:
    """This holds within a batch and across batches."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(1, b"a"), accepted(2, b"b"), accepted(1, b"c", Ballot(2, 2))])
    assert view_of(reopen(disk)).entries == (accepted(1, b"c", Ballot(2, 2)), accepted(2, b"b"))
    storage = reopen(disk)
    storage.sync([accepted(2, b"d", Ballot(3, 1))])
    assert view_of(reopen(disk)).entries == (accepted(1, b"c", Ballot(2, 2)), accepted(2, b"d", Ballot(3, 1)))


def test_log_gap_and_lowered_promise_fail_assertions() -> None:
    """Either would lead to silent data loss later."""
    storage = formatted(SimulatedDisk(random.Random(0)))
    storage.sync([Promised(Ballot(3, 1))])
    with pytest.raises(AssertionError, match="gap"):
        storage.sync([accepted(2)])
    with pytest.raises(AssertionError, match="below the promised"):
        storage.sync([Promised(Ballot(2, 9))])
    with pytest.raises(AssertionError):
        storage.sync([accepted(0)])
    with pytest.raises(AssertionError):
        storage.sync(["what is this"])  # type: ignore[list-item]


def test_concurrent_sync_is_refused_without_side_effects() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    under_way, go_on = threading.Event(), threading.Event()

    def wait_here() -> None:
        disk.observer = None
        under_way.set()
        assert go_on.wait(10)

    disk.observer = wait_here
    worker = threading.Thread(target=storage.sync, args=([accepted(1)],))
    worker.start()
    assert under_way.wait(10)
    with pytest.raises(AssertionError, match="two syncs"):
        storage.sync([accepted(2)])
    go_on.set()
    worker.join()
    assert view_of(open_storage(_copy(disk))).entries == (accepted(1),)
    storage.sync([accepted(2)])
    assert view_of(reopen(disk)).entries == (accepted(1), accepted(2))


def _copy(disk: SimulatedDisk) -> SimulatedDisk:
    return disk.clone(random.Random(0))


# --- segments ---------------------------------------------------------------------------------------------------------


def test_prepared_segment_needs_no_zeroing_during_sync() -> None:
    """If `prepare` is called regularly, the sync that changes segments costs the same as any other."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    before = disk.operations
    while storage.prepare():
        pass
    assert disk.operations > before
    assert len(segments(disk)) == 2
    before = disk.operations
    assert not storage.prepare()
    assert disk.operations == before
    for slot in range(1, 41):
        while storage.prepare():
            pass
        before = disk.operations
        storage.sync([accepted(slot, b"v" * 300)])
        assert disk.operations == before + 2
    assert storage.log_bytes > SEGMENT_BYTES


def test_next_segment_is_due_when_current_is_half_full() -> None:
    """This also holds after a restart, so an idle group does not allocate a second segment."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    assert not storage.segment_due
    slot = prepared = 0
    while len(segments(disk)) < 4:
        slot += 1
        storage.sync([accepted(slot, b"v" * 300)])
        if storage.segment_due:
            storage.close()
            storage = Storage.open(disk, segment_bytes=SEGMENT_BYTES)
            assert storage.segment_due
            assert storage.log_bytes % SEGMENT_BYTES > SEGMENT_BYTES // 2
            while storage.prepare():
                pass
            prepared += 1
            assert not storage.segment_due
    assert prepared == 3


@pytest.mark.parametrize("first", ["prepare", "sync"])
def test_segment_is_prepared_by_one_thread_at_a_time(first: str) -> None:
    """A thread that arrives during a slice waits for its end. The short wait here only gives a thread that wrongly does
    not wait the time to fail.
    """
    moments = 0
    for moment in itertools.count():
        disk = SimulatedDisk(random.Random(moment))
        storage = formatted(disk)
        storage.sync([accepted(1, b"x" * 3_600)])
        large = [accepted(2, b"x" * 3_600), accepted(3, b"y" * 3_600)]  # it needs the next segment
        calls = [storage.prepare, functools.partial(storage.sync, large)]
        beside = threading.Thread(target=calls[first == "prepare"])
        left = moment

        def strike(disk: SimulatedDisk = disk, beside: threading.Thread = beside) -> None:
            nonlocal left
            left -= 1
            if left < 0:
                disk.observer = None
                beside.start()
                beside.join(0.05)

        disk.observer = strike
        calls[first == "sync"]()
        disk.observer = None
        if left >= 0:
            break
        beside.join()
        storage.sync([accepted(4)])
        assert [told.slot for told in view_of(reopen(disk)).entries] == [1, 2, 3, 4]
        moments += 1
    assert moments >= 4


@pytest.mark.parametrize(("small_batches", "is_zeroed_in_slices"), [(0, False), (5, True)])
def test_segment_is_only_allocated_while_batches_are_large(small_batches: int, is_zeroed_in_slices: bool) -> None:
    storage = Storage.open(SimulatedDisk(random.Random(0)), segment_bytes=8 * ZEROING_SLICE_BYTES)
    storage.format(INCARNATION)
    for slot, size in enumerate([2 * ZEROING_SLICE_BYTES] * 3 + [1] * small_batches, 1):
        storage.sync([accepted(slot, b"v" * size)])
    assert storage.prepare() == is_zeroed_in_slices


def test_segment_is_zeroed_in_slices() -> None:
    """A sync that needs the segment earlier zeroes the rest itself."""
    disk = SimulatedDisk(random.Random(0))
    storage = Storage.open(disk, segment_bytes=3 * ZEROING_SLICE_BYTES)
    storage.format(INCARNATION)
    sizes = []
    while storage.prepare():
        sizes.append(len(disk.contents("log.next")))
    assert sizes == [ZEROING_SLICE_BYTES, 2 * ZEROING_SLICE_BYTES]
    assert len(disk.contents("log-0000000002")) == 3 * ZEROING_SLICE_BYTES
    storage.sync([accepted(1, b"v" * (3 * ZEROING_SLICE_BYTES - 1000))])
    assert storage.prepare()
    storage.sync([accepted(2, b"v" * (3 * ZEROING_SLICE_BYTES - 1000))])
    storage.sync([accepted(3, b"v" * (3 * ZEROING_SLICE_BYTES - 1000))])
    assert len(view_of(reopen(disk)).entries) == 3


def test_format_operation_count_is_independent_of_segment_size() -> None:
    """Each sync may be slow on a busy disk, and starting a replica waits for all of them."""
    steps = []
    for slices in (1, 9):
        disk = SimulatedDisk(random.Random(0))
        seen: list[None] = []
        disk.observer = lambda seen=seen: seen.append(None)
        Storage.open(disk, segment_bytes=slices * ZEROING_SLICE_BYTES).format(INCARNATION)
        steps.append(len(seen))
    assert steps[0] == steps[1]


@pytest.mark.parametrize("prepared", [False, True])
def test_oversized_batch_gets_its_own_segment(prepared: bool) -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    while prepared and storage.prepare():
        pass
    large = random.Random(1).randbytes(5 * SEGMENT_BYTES)
    storage.sync([accepted(1), accepted(2, large)])
    storage.sync([accepted(3)])
    assert view_of(reopen(disk)).entries == (accepted(1), accepted(2, large), accepted(3))


def test_prepared_segment_is_reused_after_restart() -> None:
    """A prepared segment of the wrong size is made again."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    while storage.prepare():
        pass
    storage = reopen(disk)
    before = disk.operations
    assert not storage.prepare()
    assert disk.operations == before
    disk.kill()
    storage = Storage.open(disk, segment_bytes=2 * SEGMENT_BYTES)
    assert storage.prepare() is False  # one slice is enough for it
    assert len(disk.contents("log-0000000002")) == 2 * SEGMENT_BYTES


def test_snapshot_drops_covered_segments_and_keeps_promise() -> None:
    """The newest batch always holds the promise."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([Promised(Ballot(9, 2))])
    for slot in range(1, 101):
        storage.sync([accepted(slot, b"v" * 200)])
    many = len(segments(disk))
    assert many >= 7
    take_snapshot(storage, 50)
    assert many // 2 - 2 < len(segments(disk)) < many // 2 + 2
    take_snapshot(storage, 100)
    assert len(segments(disk)) <= 2
    storage = reopen(disk)
    view = view_of(storage)
    assert view.promised == Ballot(9, 2)
    assert view.entries == ()
    storage.sync([accepted(101)])
    assert view_of(reopen(disk)).entries == (accepted(101),)


def test_interrupted_segment_drop_resumes_after_restart() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    for slot in range(1, 101):
        storage.sync([accepted(slot, b"v" * 200)])
    writer = storage.begin_snapshot(header(100))
    many = len(segments(disk))
    while storage.snapshot is None:
        assert writer.advance()
    assert writer.advance()
    assert len(segments(disk)) == many - 1
    reopen(disk)
    assert len(segments(disk)) <= 2


@pytest.mark.deep
def test_memory_and_disk_stay_bounded_over_a_million_records() -> None:
    """Snapshots are taken periodically."""
    disk = SimulatedDisk(random.Random(0))
    storage = Storage.open(disk, segment_bytes=256 * 1024)
    storage.format(INCARNATION)
    ballot, most = Ballot(1, 1), 0
    for first in range(1, 1_000_001, 500):
        storage.sync([Entry(slot, ballot, 1, b"twenty bytes of data") for slot in range(first, first + 500)])
        storage.prepare()
        if first % 20_000 == 1:
            take_snapshot(storage, first)
        most = max(most, disk.used_bytes())
    assert most < 3 * 1024 * 1024
    assert storage._log is not None
    assert len(storage._log._segments) < 10
    recovered = view_of(reopen(disk))
    assert recovered.entries[-1].slot == 1_000_000


# --- bytes ------------------------------------------------------------------------------------------------------------


def test_sync_after_close_raises() -> None:
    storage = formatted(SimulatedDisk(random.Random(0)))
    storage.close()
    with pytest.raises(StorageFailed, match="not open"):
        storage.sync([accepted(1)])

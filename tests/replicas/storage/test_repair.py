# SPDX-License-Identifier: Apache-2.0
"""Cases that random runs rarely reach: repair and removal of segments, and misdirected writes."""

import contextlib
import random

import pytest

from replicas.paxos.values import Ballot, Entry, EntryKind, Promised
from replicas.storage import Storage, batches
from replicas.storage.files import SECTOR
from replicas.storage.recovery import _remove_after
from replicas.storage.segments import segment_indexes, segment_name
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.replicas.storage.harness import SEGMENT_BYTES, accepted, formatted, reopen, take_snapshot

LARGE = b"x" * 3_500
"""Two batches of this fill a segment."""


def segments(disk: SimulatedDisk) -> list[int]:
    return segment_indexes(disk.names())


def until(storage: Storage, disk: SimulatedDisk, segment: int, slot: int, value: bytes) -> int:
    """Syncs one entry per batch until one is written to that segment. Returns the last slot."""
    while segments(disk)[-1] < segment:
        slot += 1
        storage.sync([accepted(slot, value)])
    return slot


def test_power_cut_during_segment_removal_leaves_no_gap() -> None:
    """A gap between two segments would be reported as corruption at the next start."""
    left = set()
    for moment in range(12):
        for seed in range(8):
            disk = SimulatedDisk(random.Random(seed))
            for index in range(1, 6):
                disk.create(segment_name(index)).close()
            disk.sync()
            disk.cut_power_after = moment
            with contextlib.suppress(PowerCut):
                _remove_after(disk, 2)
            disk.crash()
            assert segments(disk) == list(range(1, len(segments(disk)) + 1)), (moment, seed)
            left.add(len(segments(disk)))
    assert left == {2, 3, 4, 5}


def test_doubtful_batch_replacement_is_kept_until_snapshot_covers_it() -> None:
    """Only the replacement holds the salvaged records, and the record that the other slots are doubtful."""
    for covered in (0, 1, 2):
        disk = SimulatedDisk(random.Random(0))
        storage = formatted(disk)
        last = until(storage, disk, 3, 0, LARGE)
        storage.sync([accepted(last + 1, b"saved"), accepted(last + 2, b"y" * 900), accepted(last + 3, b"y" * 900)])
        name = segment_name(segments(disk)[-1])
        start = disk.contents(name).index(b"saved")
        disk.flip(name, start + 600)
        storage = reopen(disk)
        doubtful = storage.recovered.durable.doubtful
        assert doubtful
        assert last + 1 not in doubtful
        slot = until(
            storage, disk, segments(disk)[-1] + 3, last + 3, b"x" * 7_700
        )  # too large to fit beside the salvaged records
        take_snapshot(storage, last + covered)
        durable = reopen(disk).recovered.durable
        saved = Entry(last + 1, Ballot(1, 1), EntryKind.COMMAND, b"saved")
        assert (saved in durable.entries) == (covered == 0)
        assert durable.doubtful == {one for one in doubtful if one > last + covered}
        assert durable.entries[-1].slot == slot


def test_batch_written_over_its_predecessor_is_corruption() -> None:
    """A misdirected write puts the second batch over the first, whose entry is then lost."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    value = b"x" * 3_700
    for records in (
        [accepted(1, value)],
        [accepted(2, value)],
        [accepted(3, value[:1_800]), accepted(4, value[:1_800])],
        [accepted(3, value, Ballot(2, 1))],
        [Promised(Ballot(3, 1))],
    ):
        storage.sync(records)
    take_snapshot(storage, 2)
    assert segments(disk) == [2, 3]
    name = segment_name(2)
    contents = disk.contents(name)
    half = len(contents) // 2
    first, second = batches.read(contents, 0), batches.read(contents, half)
    assert first is not None
    assert second is not None
    assert first.header.sectors == second.header.sectors == half // SECTOR
    for offset in range(half):
        disk.flip(name, offset, contents[offset] ^ contents[half + offset])
    assert reopen(disk).recovered.rot is not None


def add_blank_segments(disk: SimulatedDisk, *indexes: int, size: int = SEGMENT_BYTES) -> None:
    for index in indexes:
        file = disk.create(segment_name(index))
        file.write(0, bytes(size))
        file.close()


def test_replacement_of_a_doubtful_batch_becomes_the_last_segment() -> None:
    disk = SimulatedDisk(random.Random(0))
    formatted(disk).sync([accepted(1, LARGE)])
    disk.flip(segment_name(1), 3 * SECTOR + 100)
    add_blank_segments(disk, 2, 3)
    assert reopen(disk).recovered.durable.doubtful == {1}
    assert segments(disk) == [1, 2]


@pytest.mark.parametrize(("size", "kept"), [(SEGMENT_BYTES, [1, 2]), (SEGMENT_BYTES - SECTOR, [1])])
def test_start_keeps_only_one_blank_segment_and_only_if_it_is_whole(size: int, kept: list[int]) -> None:
    disk = SimulatedDisk(random.Random(0))
    formatted(disk).sync([accepted(1)])
    add_blank_segments(disk, 2, 3, size=size)
    assert reopen(disk).recovered.rot is None
    assert segments(disk) == kept


@pytest.mark.parametrize("starts", [1, 2])
def test_segment_with_only_a_replaced_batch_is_dropped_with_its_neighbours(starts: int) -> None:
    """If it stayed, the next start would report the segment after it as missing."""
    disk = SimulatedDisk(random.Random(0))
    last = until(formatted(disk), disk, 2, 0, LARGE)
    disk.flip(segment_name(2), 3 * SECTOR + 100)
    for _ in range(starts):
        storage = reopen(disk)
    assert storage.recovered.durable.doubtful == {last}
    take_snapshot(storage, until(storage, disk, 4, last - 1, LARGE))
    assert segments(disk) == [4]

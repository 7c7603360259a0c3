# SPDX-License-Identifier: Apache-2.0
"""The names of the log's segment files, and the making of the next one."""

import random

import pytest

from replicas.storage.files import SECTOR
from replicas.storage.segments import (
    SEGMENT_ASIDE,
    SEGMENT_BYTES_MIN,
    ZEROING_SLICE_BYTES,
    SegmentMaker,
    segment_indexes,
    segment_name,
)
from tests.faults.sim.core.disk import SimulatedDisk


@pytest.fixture
def disk() -> SimulatedDisk:
    return SimulatedDisk(random.Random(0))


def test_segment_indexes_are_sorted_and_ignore_other_files() -> None:
    names = [segment_name(10), "log-0000000002", SEGMENT_ASIDE, "log-3", "log-0000000004.bak", "snapshot"]
    assert segment_indexes(names) == [2, 10]


def test_segment_gets_its_name_when_it_is_complete_and_durable(disk: SimulatedDisk) -> None:
    size = ZEROING_SLICE_BYTES + SECTOR
    maker = SegmentMaker(disk, size, 5)
    assert maker.step()
    assert disk.names() == [SEGMENT_ASIDE]
    assert not maker.step()
    disk.crash()
    assert disk.names() == [segment_name(5)]
    assert disk.contents(segment_name(5)) == bytes(size)


def test_segment_for_large_batches_is_allocated_in_one_durable_step(disk: SimulatedDisk) -> None:
    size = 3 * ZEROING_SLICE_BYTES
    maker = SegmentMaker(disk, size, 5)
    assert maker.step()
    maker.are_batches_large = True
    assert not maker.step()
    disk.crash()
    assert disk.contents(segment_name(5)) == bytes(size)


def test_take_completes_partly_made_segment_and_counts_up(disk: SimulatedDisk) -> None:
    size = ZEROING_SLICE_BYTES + SECTOR
    maker = SegmentMaker(disk, size, 5)
    maker.step()
    for index in (5, 6):
        segment, file = maker.take(1)
        assert (segment.index, segment.size, file.size()) == (index, size, size)
    assert segment_indexes(disk.names()) == [5, 6]


def test_take_enlarges_prepared_segment_to_whole_sectors(disk: SimulatedDisk) -> None:
    maker = SegmentMaker(disk, SEGMENT_BYTES_MIN, 5)
    assert not maker.step()
    segment, _ = maker.take(SEGMENT_BYTES_MIN + 1)
    assert disk.names() == [segment.name]
    assert segment.size == len(disk.contents(segment.name)) == SEGMENT_BYTES_MIN + SECTOR


def test_adopted_segment_is_taken_as_it_is(disk: SimulatedDisk) -> None:
    found = disk.create(segment_name(5))
    found.write(0, bytes(2 * SEGMENT_BYTES_MIN))
    maker = SegmentMaker(disk, SEGMENT_BYTES_MIN, 5)
    maker.adopt(found)
    assert not maker.step()
    segment, file = maker.take(1)
    assert (segment.size, file) == (2 * SEGMENT_BYTES_MIN, found)

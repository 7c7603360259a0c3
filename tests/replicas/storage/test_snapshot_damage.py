# SPDX-License-Identifier: Apache-2.0
"""A snapshot that is damaged while its replica runs is not passed on, and is replaced."""

import os
import random
from contextlib import closing
from pathlib import Path

import pytest

from replicas.storage import SnapshotDamaged, Storage, StorageFailed, snapshot_file
from replicas.storage.disk import DirectoryFile
from replicas.storage.files import Unwritable
from replicas.storage.snapshot_file import SNAPSHOT_ASIDE, SNAPSHOT_NAME, SNAPSHOT_RECEIVED, read_header
from tests.faults.sim.core.disk import SimulatedDisk
from tests.replicas.storage.harness import accepted, formatted, header, reopen, take_snapshot

CONTENTS = b"0123456789"


@pytest.fixture
def disk(monkeypatch: pytest.MonkeyPatch) -> SimulatedDisk:
    monkeypatch.setattr(snapshot_file, "SYNC_SLICE_BYTES", 4)
    return SimulatedDisk(random.Random(0))


@pytest.fixture(params=["written", "loaded"])
def storage(request: pytest.FixtureRequest, disk: SimulatedDisk) -> Storage:
    """Has a snapshot of slot 2, in three slices."""
    storage = formatted(disk)
    take_snapshot(storage, 2, CONTENTS)
    return reopen(disk) if request.param == "loaded" else storage


def test_verified_read_fails_only_for_a_range_with_a_damaged_slice(disk: SimulatedDisk, storage: Storage) -> None:
    assert [storage.read_verified_snapshot(*part) for part in [(3, 3), (7, 9), (12, 1)]] == [b"345", b"789", b""]
    disk.flip(SNAPSHOT_NAME, 9)
    assert (storage.read_verified_snapshot(1, 7), storage.is_snapshot_damaged) == (b"1234567", False)
    with pytest.raises(SnapshotDamaged, match="offset 8"):
        storage.read_verified_snapshot(7, 2)
    assert storage.is_snapshot_damaged
    storage.sync([accepted(3)])


@pytest.mark.parametrize("replaces_open_files", [True, False])
@pytest.mark.parametrize("damage", ["contents", "header", "removed"])
def test_backup_gets_an_error_in_place_of_a_damaged_part(
    disk: SimulatedDisk, storage: Storage, damage: str, replaces_open_files: bool
) -> None:
    disk.replaces_open_files = replaces_open_files
    assert list(storage.whole_snapshot()) == [b"0123", b"4567", b"89"]
    if damage == "removed":
        disk.replaces_open_files = True
        disk.remove(SNAPSHOT_NAME)
    else:
        disk.flip(SNAPSHOT_NAME, 5 if damage == "contents" else len(CONTENTS) + 5)
    with pytest.raises(SnapshotDamaged):
        list(storage.whole_snapshot())
    assert storage.is_snapshot_damaged


def test_damaged_snapshot_is_replaced_by_one_of_the_same_slot_but_not_by_an_older_one(
    disk: SimulatedDisk, storage: Storage
) -> None:
    disk.flip(SNAPSHOT_NAME, 0)
    with pytest.raises(SnapshotDamaged):
        storage.read_verified_snapshot(0, 1)
    assert take_snapshot(storage, 1, b"older").slot == 2
    assert SNAPSHOT_ASIDE not in disk.names()
    take_snapshot(storage, 2, CONTENTS)
    assert (storage.read_verified_snapshot(0, 99), storage.is_snapshot_damaged) == (CONTENTS, False)


def test_damage_to_any_byte_of_the_header_is_noticed(disk: SimulatedDisk) -> None:
    """A wrong promise or hash chain would otherwise be taken for true."""
    take_snapshot(formatted(disk), 2, CONTENTS)
    for offset in range(len(CONTENTS), len(disk.contents(SNAPSHOT_NAME))):
        disk.flip(SNAPSHOT_NAME, offset, 1)
        assert read_header(disk.open(SNAPSHOT_NAME)) is None, offset
        disk.flip(SNAPSHOT_NAME, offset, 1)


def test_snapshot_whose_header_the_disk_has_not_kept_does_not_replace_the_former(
    disk: SimulatedDisk, storage: Storage
) -> None:
    writer = storage.begin_snapshot(header(3))
    writer.write(CONTENTS)
    writer.advance()
    disk.flip(SNAPSHOT_ASIDE, len(CONTENTS) + 5)
    with pytest.raises(StorageFailed, match="did not keep"):
        writer.finish()
    assert reopen(disk).snapshot.slot == 2


def test_received_snapshot_that_is_not_the_announced_one_leaves_no_file(disk: SimulatedDisk, storage: Storage) -> None:
    writer = storage.receive_snapshot(storage.snapshot._replace(slot=3))
    writer.write(CONTENTS[::-1])
    with pytest.raises(SnapshotDamaged):
        writer.finish()
    assert SNAPSHOT_RECEIVED not in disk.names()


@pytest.mark.parametrize("optional", [True, False])
def test_only_a_backups_snapshot_may_lose_its_directory(disk: SimulatedDisk, storage: Storage, optional: bool) -> None:
    writer = storage.begin_snapshot(header(3), optional=optional)
    disk.remove(SNAPSHOT_ASIDE)
    with pytest.raises(Unwritable if optional else StorageFailed):
        writer.finish()
    writer.abort()
    if optional:
        storage.sync([accepted(3)])


def test_needed_files_are_those_that_a_start_reads(disk: SimulatedDisk, storage: Storage) -> None:
    assert storage.needed_files() == ["identity", SNAPSHOT_NAME, "log-0000000001"]
    storage.close()
    assert (storage.needed_files(), storage.log_bytes) == ([], 0)


@pytest.mark.parametrize("lost", ["beginning", "end"])
def test_snapshot_that_has_lost_any_number_of_bytes_has_no_header(
    disk: SimulatedDisk, tmp_path: Path, lost: str
) -> None:
    """The file is a real one, since that cannot be read at a negative offset."""
    take_snapshot(formatted(disk), 2, CONTENTS)
    whole, path = bytes(disk.contents(SNAPSHOT_NAME)), tmp_path / SNAPSHOT_NAME
    for size in range(len(whole)):
        path.write_bytes(whole[:size] if lost == "end" else whole[len(whole) - size :])
        with closing(DirectoryFile(os.open(path, os.O_RDONLY))) as file:
            assert read_header(file) is None, size


def test_backup_reads_each_part_only_when_it_is_needed(disk: SimulatedDisk, storage: Storage) -> None:
    """A large snapshot may not fit into memory beside the state."""
    parts = storage.whole_snapshot()
    assert next(parts) == b"0123"
    disk.flip(SNAPSHOT_NAME, 5)
    with pytest.raises(SnapshotDamaged, match="offset 4"):
        next(parts)

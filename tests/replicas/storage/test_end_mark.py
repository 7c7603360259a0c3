# SPDX-License-Identifier: Apache-2.0
"""The end mark shows that a log has lost its end, and refuses no directory whose log is whole."""

import errno
import random
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from replicas.paxos.values import Ballot, Promised
from replicas.storage import JournalMark, Recovered, Storage, StorageFailed
from replicas.storage import disk as real
from replicas.storage.disk import Directory, DirectoryFile
from replicas.storage.end_mark import END_MARK_NAME, read_end_mark
from replicas.storage.files import SECTOR
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.replicas.storage.harness import (
    INCARNATION,
    SEGMENT_BYTES,
    Run,
    accepted,
    formatted,
    open_storage,
    take_snapshot,
)

FIRST = "log-0000000001"
SECOND = "log-0000000002"


def opened(path: Path) -> Storage:
    return Storage.open(Directory(path), segment_bytes=SEGMENT_BYTES)


def recovered(path: Path) -> Recovered:
    with closing(opened(path)) as storage:
        return storage.recovered


def append(storage: Storage, slots: range) -> None:
    """Writes one sector for each slot. A segment has room for 16."""
    for slot in slots:
        storage.sync([accepted(slot)])


def write(path: Path, slots: int, *, has_peers: bool = False, is_killed: bool = False) -> None:
    with closing(opened(path)) as storage:
        storage.format(INCARNATION)
        storage.set_has_peers(has_peers=has_peers)
        append(storage, range(1, slots + 1))
        while_running = (path / END_MARK_NAME).read_bytes()
    if is_killed:
        (path / END_MARK_NAME).write_bytes(while_running)


def zero_from(log: Path, sector: int) -> None:
    log.write_bytes(log.read_bytes()[: sector * SECTOR].ljust(SEGMENT_BYTES, b"\0"))


def cut_at(log: Path, sector: int) -> None:
    log.write_bytes(log.read_bytes()[: sector * SECTOR])


def contents(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}


def assert_whole(path: Path, last_slot: int) -> None:
    found = recovered(path)
    assert (found.rot, found.loss, found.durable.last_slot) == (None, None, last_slot)


# --- losses -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_killed", [False, True])
@pytest.mark.parametrize("has_peers", [False, True])
@pytest.mark.parametrize("sector", [0, 1, 4])
def test_truncated_log_is_refused_and_left_unchanged(
    tmp_path: Path, sector: int, has_peers: bool, is_killed: bool
) -> None:
    write(tmp_path, 5, has_peers=has_peers, is_killed=is_killed)
    cut_at(tmp_path / FIRST, sector)
    before = contents(tmp_path)
    assert f"lost its end, and should reach batch 5 in {FIRST}" in (recovered(tmp_path).rot or "")
    assert contents(tmp_path) == before


def test_missing_last_segment_is_refused(tmp_path: Path) -> None:
    write(tmp_path, 20, is_killed=True)
    (tmp_path / SECOND).unlink()
    assert SECOND in (recovered(tmp_path).rot or "")


def test_zeroed_end_is_refused_after_clean_stop(tmp_path: Path) -> None:
    write(tmp_path, 5)
    zero_from(tmp_path / FIRST, 4)
    assert "lost its end" in (recovered(tmp_path).rot or "")


def test_zeroed_end_of_killed_member_is_refused(tmp_path: Path) -> None:
    write(tmp_path, 5, has_peers=True, is_killed=True)
    zero_from(tmp_path / FIRST, 4)
    assert "lost its end" in (recovered(tmp_path).rot or "")


@pytest.mark.parametrize("has_peers", [False, True])
def test_lost_promise_is_refused_only_with_peers(tmp_path: Path, has_peers: bool) -> None:
    write(tmp_path, 2, has_peers=has_peers)
    with closing(opened(tmp_path)) as storage:  # which takes `has_peers` from the mark
        storage.sync([Promised(Ballot(9, 2))])
    zero_from(tmp_path / FIRST, 2)
    assert (recovered(tmp_path).rot is not None) == has_peers


@pytest.mark.parametrize("is_stale", [False, True], ids=["no mark", "stale mark"])
@pytest.mark.parametrize("sector", [2, 4])
def test_truncated_log_is_reported_without_its_mark(tmp_path: Path, sector: int, is_stale: bool) -> None:
    """As in a copy that ran out of room, or after a release that keeps no mark."""
    mark = tmp_path / END_MARK_NAME
    write(tmp_path, 1)
    stale = mark.read_bytes()
    with closing(opened(tmp_path)) as storage:
        append(storage, range(2, 6))
    mark.write_bytes(stale if is_stale else b"")
    cut_at(tmp_path / FIRST, 6)
    assert_whole(tmp_path, 5)
    cut_at(tmp_path / FIRST, sector)
    assert f"{FIRST} is cut short" in (recovered(tmp_path).loss or "")


@pytest.mark.parametrize(("slots", "name"), [(5, FIRST), (20, SECOND)], ids=["only segment", "later segment"])
def test_emptied_log_is_reported_without_its_mark(tmp_path: Path, slots: int, name: str) -> None:
    write(tmp_path, slots)
    (tmp_path / END_MARK_NAME).unlink()
    cut_at(tmp_path / name, 0)
    assert f"{name} is cut short" in (recovered(tmp_path).loss or "")


def test_doubtful_last_batch_is_no_lost_end(tmp_path: Path) -> None:
    """Its header is known, so a member can get its slots from the others."""
    write(tmp_path, 5, has_peers=True)
    log = tmp_path / FIRST
    before, _, after = log.read_bytes().rpartition(b"value")
    log.write_bytes(before + b"VALUE" + after)
    for _ in range(2):  # the first start replaces the batch
        found = recovered(tmp_path)
        assert (found.rot, found.durable.doubtful) == (None, {5})
        assert f"its last write, in {FIRST}, cannot be read" in (found.doubt or "")


# --- directories that must start --------------------------------------------------------------------------------------


def test_copy_of_running_lone_replica_starts_with_one_warning(tmp_path: Path) -> None:
    original, copy = tmp_path / "original", tmp_path / "copy"
    with closing(opened(original)) as storage:
        storage.format(INCARNATION)
        storage.set_has_peers(has_peers=False)
        append(storage, range(1, 4))
        shutil.copytree(original, copy, ignore=shutil.ignore_patterns("lock"))
        append(storage, range(4, 9))
        shutil.copy(original / END_MARK_NAME, copy)
    with closing(opened(copy)) as storage:
        assert storage.recovered.rot is None
        assert "after batch 3 may be lost" in (storage.recovered.loss or "")
        append(storage, range(4, 5))
    assert_whole(copy, 4)


def test_lone_replica_starts_if_snapshot_covers_lost_end(tmp_path: Path) -> None:
    write(tmp_path, 5)
    with closing(opened(tmp_path)) as storage:
        take_snapshot(storage, 5)
    cut_at(tmp_path / FIRST, 2)
    assert_whole(tmp_path, 5)


def test_log_that_is_cut_after_its_last_batch_starts(tmp_path: Path) -> None:
    write(tmp_path, 5, has_peers=True)
    cut_at(tmp_path / FIRST, 5)
    assert_whole(tmp_path, 5)


@pytest.mark.parametrize("size", [1, SEGMENT_BYTES], ids=["filled", "enlarged"])
def test_full_segment_starts_without_its_mark(tmp_path: Path, size: int) -> None:
    write(tmp_path, 15)
    with closing(opened(tmp_path)) as storage:
        storage.sync([accepted(16, b"x" * size)])
    assert any(max(tmp_path.glob("log-*")).read_bytes()[-SECTOR:])
    (tmp_path / END_MARK_NAME).unlink()
    assert_whole(tmp_path, 16)


def test_copy_starts_if_clean_stop_was_omitted(tmp_path: Path) -> None:
    write(tmp_path, 4)
    with closing(opened(tmp_path)) as storage:
        append(storage, range(5, 6))
        storage.omit_clean_stop()
    zero_from(tmp_path / FIRST, 4)
    assert "was copied while its replica ran" in (recovered(tmp_path).loss or "")


@pytest.mark.parametrize("more", [0, 1, 40])
def test_mark_that_an_earlier_release_left_stale_refuses_nothing(tmp_path: Path, more: int) -> None:
    """That release appends, takes snapshots and drops the marked segment, without touching the mark."""
    write(tmp_path, 5, has_peers=True)
    stale = (tmp_path / END_MARK_NAME).read_bytes()
    with closing(opened(tmp_path)) as storage:
        append(storage, range(6, 6 + more))
        take_snapshot(storage, 5 + more)
    (tmp_path / END_MARK_NAME).write_bytes(stale)
    assert_whole(tmp_path, 5 + more)


def test_copy_starts_after_an_earlier_release_dropped_its_marked_segment(tmp_path: Path) -> None:
    write(tmp_path, 15, is_killed=True)
    zero_from(tmp_path / FIRST, 1)
    stale = (tmp_path / END_MARK_NAME).read_bytes()
    with closing(opened(tmp_path)) as storage:
        storage.sync([accepted(2, bytes(SEGMENT_BYTES))])
        take_snapshot(storage, 2)
    (tmp_path / END_MARK_NAME).write_bytes(stale)
    assert not (tmp_path / FIRST).exists()
    assert recovered(tmp_path).rot is None


def test_mark_of_former_replica_is_ignored(tmp_path: Path) -> None:
    """As after a replacement or a restore into the same directory."""
    write(tmp_path, 5, has_peers=True)
    for name in ("identity", FIRST):
        (tmp_path / name).unlink()
    with closing(opened(tmp_path)) as storage:
        storage.format(b"another incarnation")
    assert_whole(tmp_path, 0)


def test_damaged_mark_is_ignored_and_then_replaced(tmp_path: Path) -> None:
    write(tmp_path, 5, has_peers=True)
    mark = tmp_path / END_MARK_NAME
    whole = mark.read_bytes()
    flipped = [whole[:at] + bytes([whole[at] ^ 0x40]) + whole[at + 1 :] for at in range(len(whole))]
    for damaged in (b"", whole[:9], whole[:-1], bytes(len(whole)), *flipped):
        mark.write_bytes(damaged)
        assert_whole(tmp_path, 5)
    with closing(opened(tmp_path)) as storage:
        append(storage, range(6, 7))
    cut_at(tmp_path / FIRST, 5)
    assert recovered(tmp_path).rot is not None


def test_log_goes_on_while_disk_has_no_room_for_mark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> DirectoryFile:
        raise OSError(errno.ENOSPC, "No space left on device")

    write(tmp_path, 1)
    with closing(opened(tmp_path)) as storage:
        with monkeypatch.context() as patch:
            patch.setattr(Directory, "create", full)
            append(storage, range(2, 4))
        append(storage, range(4, 5))
    assert_whole(tmp_path, 4)
    with closing(Directory(tmp_path)) as disk:
        end = read_end_mark(disk, INCARNATION)
    assert end is not None
    assert end.number == 4


def test_journal_that_a_power_cut_has_lost_is_no_lost_end(tmp_path: Path) -> None:
    write(tmp_path, 2)
    with closing(opened(tmp_path)) as storage:
        append(storage, range(3, 4))
        assert storage.write_journal([accepted(4)], JournalMark(bytes(range(16)), 100))
    (tmp_path / "journal").write_bytes(b"")
    assert_whole(tmp_path, 3)


@pytest.mark.parametrize("replaces_open_files", [True, False], ids=["POSIX", "Windows"])
def test_power_cuts_and_kills_cause_no_refusal(replaces_open_files: bool) -> None:
    for seed in range(60):
        disk = SimulatedDisk(random.Random(seed))
        disk.replaces_open_files = replaces_open_files
        run = Run(disk, random.Random(seed))
        disk.cut_power_after = 10 + seed
        with pytest.raises(PowerCut):
            run.go(1000)
        (disk.kill if seed % 2 else disk.crash)()
        found = open_storage(disk).recovered
        assert (found.rot, found.loss) == (None, None)


def test_mark_is_never_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, 1)
    with closing(opened(tmp_path)) as storage:
        syncs: list[object] = []
        monkeypatch.setattr(DirectoryFile, "write_durable", lambda *arguments: syncs.append(arguments))
        monkeypatch.setattr(Directory, "sync", syncs.append)
        monkeypatch.setattr(real, "_sync_file", syncs.append)
        append(storage, range(2, 7))
    assert len(syncs) == 5


def test_failed_storage_records_no_clean_stop() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    append(storage, range(1, 3))
    disk.fail_after = 0
    with pytest.raises(StorageFailed):
        append(storage, range(3, 4))
    storage.close()
    end = read_end_mark(disk, INCARNATION)
    assert end is not None
    assert (end.number, end.is_closed) == (2, False)


def test_storage_that_is_closed_during_a_sync_records_no_clean_stop() -> None:
    """The disk hangs, and so would the write of the mark."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    append(storage, range(1, 2))

    def close_and_exit() -> None:
        storage.close()
        raise PowerCut

    disk.observer = close_and_exit
    with pytest.raises(PowerCut):
        append(storage, range(2, 3))
    assert not read_end_mark(disk, INCARNATION).is_closed


@pytest.mark.parametrize("has_peers", [False, True])
def test_only_a_lone_replica_is_advised_to_delete_its_mark(tmp_path: Path, has_peers: bool) -> None:
    """A member would then start without entries that it has acknowledged."""
    write(tmp_path, 5, has_peers=has_peers)
    zero_from(tmp_path / FIRST, 4)
    assert ("delete it" in recovered(tmp_path).rot) != has_peers

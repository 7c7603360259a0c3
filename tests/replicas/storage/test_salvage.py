# SPDX-License-Identifier: Apache-2.0
"""Reading what is intact in a damaged directory."""

import errno
import os
import shutil
from contextlib import closing
from pathlib import Path

import pytest

from replicas.paxos.values import Ballot, Entry, Promised
from replicas.storage import JournalMark, Storage, batches, disk
from replicas.storage.batches import HEAD_BYTES, encode_entry
from replicas.storage.disk import Directory
from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import SECTOR, StorageLocked
from replicas.storage.salvage import DamagedDirectory, IntactData, read_intact_data
from tests.replicas.storage.harness import INCARNATION, SEGMENT_BYTES, accepted, header

FIRST = "log-0000000001"
SECOND = "log-0000000002"


def numbered(first: int, last: int, name: bytes = b"value") -> list[Entry]:
    return [accepted(slot, b"%s-%03d" % (name, slot) * 10) for slot in range(first, last + 1)]


def write(path: Path, *log: list[Entry], journal: list[Entry] | None = None) -> None:
    with closing(Storage.open(Directory(path), segment_bytes=SEGMENT_BYTES)) as storage:
        storage.format(INCARNATION)
        for entries in log:
            storage.sync([Promised(Ballot(1, 1)), *entries])
        for entry in journal or []:
            assert storage.write_journal([entry], JournalMark(b"0123456789abcdef", fence_limit=7))


def overwrite(path: Path, offset: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def remains_of(path: Path) -> IntactData:
    with closing(DamagedDirectory(path)) as directory:
        return read_intact_data(directory)


def test_any_bad_byte_costs_at_most_one_entry(tmp_path: Path) -> None:
    entries = numbered(1, 8)
    write(tmp_path, entries[:1], entries[1:7], entries[7:])
    data = (tmp_path / FIRST).read_bytes()
    for offset in range(0, batches.written_sectors(data)[-1] + SECTOR, 3):
        overwrite(tmp_path / FIRST, offset, bytes([data[offset] ^ 0x20]))
        remains = remains_of(tmp_path)
        assert set(remains.entries.values()) <= set(entries)
        assert len(remains.entries) >= 7, offset
        assert remains.last_slot == 8
        overwrite(tmp_path / FIRST, offset, data[offset : offset + 1])


def test_batch_without_its_first_sector_is_found_by_its_trailer(tmp_path: Path) -> None:
    write(tmp_path, numbered(1, 12))
    overwrite(tmp_path / FIRST, 0, bytes(SECTOR))
    assert sorted(remains_of(tmp_path).entries) == list(range(5, 13))


def test_later_value_of_slot_wins(tmp_path: Path) -> None:
    write(tmp_path, numbered(1, 2, b"old"), numbered(2, 2, b"new"))
    assert list(remains_of(tmp_path).entries.values()) == [*numbered(1, 1, b"old"), *numbered(2, 2, b"new")]


def test_misplaced_sector_hides_no_other_batch(tmp_path: Path) -> None:
    write(tmp_path, *([entry] for entry in numbered(1, 4)), numbered(5, 20))
    overwrite(tmp_path / FIRST, SECTOR, (tmp_path / FIRST).read_bytes()[4 * SECTOR : 5 * SECTOR])
    assert sorted(remains_of(tmp_path).entries) == [1, *range(3, 21)]


def test_segment_of_another_log_is_left_out(tmp_path: Path) -> None:
    for name in ("own", "foreign"):
        write(tmp_path / name, *([entry] for entry in numbered(1, 20, name.encode())))
    shutil.copy(tmp_path / "foreign" / SECOND, tmp_path / "own")
    remains = remains_of(tmp_path / "own")
    assert list(remains.entries.values()) == numbered(1, 16, b"own")
    assert remains.last_slot == 20


def test_end_mark_tells_how_much_of_the_end_is_missing(tmp_path: Path) -> None:
    write(tmp_path, numbered(1, 2), numbered(3, 4))
    os.truncate(tmp_path / FIRST, SECTOR)
    remains = remains_of(tmp_path)
    assert (sorted(remains.entries), remains.last_slot) == ([1, 2], 4)


@pytest.mark.parametrize("has_identity", [True, False])
def test_journal_is_read_past_a_damaged_frame(tmp_path: Path, has_identity: bool) -> None:
    write(tmp_path, numbered(1, 1), journal=numbered(2, 4))
    overwrite(tmp_path / "journal", (tmp_path / "journal").read_bytes().index(b"value-003"), b"V")
    if not has_identity:
        (tmp_path / "identity").unlink()
    assert list(remains_of(tmp_path).entries.values()) == [*numbered(1, 2), *numbered(4, 4)]


def test_bad_sector_costs_only_its_block(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(tmp_path, *([entry] for entry in numbered(1, 16)))
    read_at = disk.system.read_at

    def read_with_bad_sector(descriptor: int, length: int, offset: int) -> bytes:
        if os.fstat(descriptor).st_size == SEGMENT_BYTES and offset <= 600 < offset + length:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return read_at(descriptor, length, offset)

    monkeypatch.setattr(disk.system, "read_at", read_with_bad_sector)
    assert sorted(remains_of(tmp_path).entries) == list(range(9, 17))


def test_snapshot_header_counts_for_the_last_slot_and_the_promise(tmp_path: Path) -> None:
    write(tmp_path, numbered(1, 2))
    with closing(Storage.open(Directory(tmp_path), segment_bytes=SEGMENT_BYTES)) as storage:
        storage.begin_snapshot(header(9)._replace(promised=Ballot(5, 2))).finish()
    (tmp_path / END_MARK_NAME).unlink()
    remains = remains_of(tmp_path)
    assert (remains.snapshot.slot, remains.last_slot, remains.promised) == (9, 9, Ballot(5, 2))


def test_directory_of_a_running_replica_is_not_salvaged(tmp_path: Path) -> None:
    with closing(Directory(tmp_path)) as replica:
        replica.lock()
        with pytest.raises(StorageLocked):
            DamagedDirectory(tmp_path).lock()


@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES])
def test_file_counts_as_missing_only_if_damage_hides_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def fail(_path: Path) -> bool:
        raise OSError(code, os.strerror(code))

    (tmp_path / FIRST).touch()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "is_file", fail)
        if code == errno.EIO:
            assert DamagedDirectory(tmp_path).names() == []
        else:
            with pytest.raises(PermissionError):
                DamagedDirectory(tmp_path).names()


def test_time_of_the_last_change_is_that_of_the_newest_file(tmp_path: Path) -> None:
    (tmp_path / FIRST).touch()
    os.utime(tmp_path / FIRST, (0, 200))
    os.utime(tmp_path, (0, 100))
    assert DamagedDirectory(tmp_path).changed_at_s() == 200


def test_ignored_file_counts_as_missing(tmp_path: Path) -> None:
    write(tmp_path, numbered(1, 2))
    with closing(DamagedDirectory(tmp_path)) as directory:
        directory.ignored = FIRST
        assert not read_intact_data(directory).entries


def test_read_error_that_is_no_damage_is_not_taken_for_lost_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> bytes:
        raise OSError(errno.ENOMEM, os.strerror(errno.ENOMEM))

    write(tmp_path, numbered(1, 2))
    monkeypatch.setattr(disk.system, "read_at", fail)
    with pytest.raises(OSError, match=os.strerror(errno.ENOMEM)):
        remains_of(tmp_path)


@pytest.mark.parametrize("number", [1, 2], ids=["its own batch", "the next batch"])
def test_value_that_imitates_a_batch_adds_no_entry(tmp_path: Path, number: int) -> None:
    """As when a program stores a copy of a log. The imitation fills the second sector, apart from its stamp."""
    fields = {"segment": 1, "promised": Ballot(9, 9), "chosen": 0, "first": 7, "last": 7}
    imitation, _ = batches.encode(encode_entry(accepted(7)), 1, number=number, previous=batches.CHAIN_START, **fields)
    entry = accepted(
        1, bytes(batches.PAYLOAD_BYTES - batches.HEADER_BYTES - HEAD_BYTES) + imitation[batches.STAMP_BYTES :]
    )
    write(tmp_path, [entry])
    assert batches.header_at((tmp_path / FIRST).read_bytes(), SECTOR).last == 7
    remains = remains_of(tmp_path)
    assert (remains.entries, remains.last_slot, remains.promised) == ({1: entry}, 1, Ballot(1, 1))


def test_damaged_stamp_costs_no_entry(tmp_path: Path) -> None:
    write(tmp_path, numbered(1, 1), numbered(2, 2))
    overwrite(tmp_path / FIRST, SECTOR, bytes(batches.STAMP_BYTES))
    assert list(remains_of(tmp_path).entries.values()) == numbered(1, 2)


def test_journal_without_its_first_frame_is_read_with_the_key_in_the_identity(tmp_path: Path) -> None:
    write(tmp_path, numbered(1, 1), journal=numbered(2, 4))
    overwrite(tmp_path / "journal", 0, bytes(50))
    assert sorted(remains_of(tmp_path).entries) == [1, 3, 4]


def test_unreadable_block_reads_as_zeros_and_shifts_no_other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    read_at = disk.system.read_at

    def read_with_bad_sector(descriptor: int, length: int, offset: int) -> bytes:
        if offset <= 5000 < offset + length:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return read_at(descriptor, length, offset)

    (tmp_path / FIRST).write_bytes(b"x" * 9000)
    monkeypatch.setattr(disk.system, "read_at", read_with_bad_sector)
    with closing(DamagedDirectory(tmp_path).open(FIRST)) as file:
        assert file.read(4090, 9000) == b"x" * 6 + bytes(4096) + b"x" * 808


@pytest.mark.parametrize("left", [b"\1" * 8, bytes(100)], ids=["cut short", "zeroed"])
def test_journal_whose_key_is_lost_does_not_keep_the_log_from_being_read(tmp_path: Path, left: bytes) -> None:
    write(tmp_path, numbered(1, 1), journal=numbered(2, 2))
    (tmp_path / "identity").unlink()
    (tmp_path / "journal").write_bytes(left)
    assert list(remains_of(tmp_path).entries.values()) == numbered(1, 1)

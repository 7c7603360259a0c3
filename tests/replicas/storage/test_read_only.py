# SPDX-License-Identifier: Apache-2.0
"""Opening a directory for `--check`: it reads as a start does, changes nothing, and keeps a replica out."""

import errno
import os
from contextlib import closing
from pathlib import Path

import pytest

from replicas.storage import Storage, salvage
from replicas.storage.disk import LOCK_NAME, Directory
from replicas.storage.files import SECTOR, StorageLocked, StorageRefused
from replicas.storage.salvage import ReadOnlyDirectory
from tests.replicas.storage.harness import SEGMENT_BYTES
from tests.replicas.storage.test_salvage import FIRST, numbered, overwrite, write


def contents_of(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}


@pytest.mark.parametrize("has_lock_file", [True, False])
def test_repairs_of_a_start_leave_the_files_as_they_are(tmp_path: Path, has_lock_file: bool) -> None:
    write(tmp_path, numbered(1, 2), journal=numbered(3, 3))
    overwrite(tmp_path / FIRST, 8 * SECTOR, b"torn")
    (tmp_path / "snapshot.new").write_bytes(b"unfinished")
    if not has_lock_file:
        (tmp_path / LOCK_NAME).unlink()
    before = contents_of(tmp_path)
    with closing(Storage.open(ReadOnlyDirectory(tmp_path), segment_bytes=SEGMENT_BYTES)) as storage:
        assert list(storage.recovered.durable.entries) == numbered(1, 3)
        storage.form(b"formation")
    assert contents_of(tmp_path) == before


def test_check_and_replica_keep_each_other_out(tmp_path: Path) -> None:
    with closing(Directory(tmp_path)) as replica:
        replica.lock()
        with pytest.raises(StorageLocked, match=str(os.getpid())):
            ReadOnlyDirectory(tmp_path).lock()
    check = ReadOnlyDirectory(tmp_path)
    check.lock()
    with pytest.raises(StorageLocked):
        Directory(tmp_path).lock()
    for _ in range(2):
        check.close()
    with closing(Directory(tmp_path)) as replica:
        replica.lock()


def test_file_system_without_locks_is_read_anyway(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_descriptor: int) -> None:
        raise OSError(errno.ENOLCK, "no locks")

    write(tmp_path, numbered(1, 1))
    monkeypatch.setattr(salvage.system, "lock_for_reading", refuse)
    with closing(Storage.open(ReadOnlyDirectory(tmp_path), segment_bytes=SEGMENT_BYTES)) as storage:
        assert list(storage.recovered.durable.entries) == numbered(1, 1)


def test_directory_in_place_of_the_lock_file_is_refused_as_by_a_start(tmp_path: Path) -> None:
    (tmp_path / LOCK_NAME).mkdir()
    with pytest.raises(StorageRefused, match="cannot be read"):
        ReadOnlyDirectory(tmp_path).lock()

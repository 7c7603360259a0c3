# SPDX-License-Identifier: Apache-2.0
"""Direct writes, and the cases in which the caller must write through the cache instead."""

import errno
import fcntl
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._system.platforms import IS_LINUX
from replicas.storage import disk
from replicas.storage.disk import Directory
from replicas.storage.files import SECTOR


@pytest.fixture
def writer(tmp_path: Path) -> Iterator[disk.DirectWriter]:
    """A writer with an ordinary descriptor, which works on any file system."""
    writer = disk.DirectWriter(os.open(tmp_path / "file", os.O_WRONLY | os.O_CREAT))
    yield writer
    writer.close()


def test_write_leaves_out_rest_of_earlier_larger_write(writer: disk.DirectWriter, tmp_path: Path) -> None:
    assert writer.write(0, b"a" * 2 * SECTOR)
    assert writer.write(2 * SECTOR, b"b" * SECTOR)
    assert (tmp_path / "file").read_bytes() == b"a" * 2 * SECTOR + b"b" * SECTOR


def test_write_declines_oversized_data_and_closed_writer(writer: disk.DirectWriter) -> None:
    assert not writer.write(0, bytes(disk.DIRECT_BYTES_MAX + SECTOR))
    assert writer.write(0, bytes(disk.DIRECT_BYTES_MAX))
    writer.close()
    assert not writer.write(0, bytes(SECTOR))


def test_disk_error_is_raised_instead_of_declined(writer: disk.DirectWriter, monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller would retry a declined write, and a failed write must never be retried."""

    def failing(*_: object) -> int:
        raise OSError(errno.EIO, "broken")

    monkeypatch.setattr(os, "pwrite", failing)
    with pytest.raises(OSError, match="broken"):
        writer.write(0, bytes(SECTOR))


def test_direct_write_is_opened_with_sync_flag(tmp_path: Path) -> None:
    """A test cannot cut the power, but it can check the flags."""
    with (tmp_path / "file").open("wb") as file:
        writer = disk.direct_writer(file.fileno())
        known = disk._file_system(os.fstat(file.fileno()).st_dev) in disk.TRUSTED
        assert (writer._descriptor >= 0) is known
        if known:
            flags = fcntl.fcntl(writer._descriptor, fcntl.F_GETFL)
            assert flags & os.O_DSYNC
            assert flags & os.O_DIRECT
        writer.close()


def test_direct_write_falls_back_to_cache_on_larger_sectors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """After the device has rejected one direct write, no more are tried."""
    sync = disk._sync_file
    synced: list[int] = []
    path = tmp_path / "file"
    path.write_bytes(bytes(4096))
    second = os.open(path, os.O_WRONLY)
    writer = disk.DirectWriter(second)
    monkeypatch.setattr(disk, "direct_writer", lambda _: writer)
    monkeypatch.setattr(disk, "_sync_file", lambda descriptor: (synced.append(descriptor), sync(descriptor)))
    write = os.pwrite

    def refused(descriptor: int, data: bytes, at: int) -> int:
        if descriptor == second:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        return write(descriptor, data, at)

    monkeypatch.setattr(os, "pwrite", refused)
    file = Directory(tmp_path).open("file")
    for number in range(2):
        file.write_durable(number * SECTOR, b"x" * SECTOR)
    assert len(synced) == 2
    assert path.read_bytes() == b"x" * 2 * SECTOR + bytes(4096 - 2 * SECTOR)
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(second)
    file.close()


@pytest.mark.skipif(not IS_LINUX, reason="only Linux writes directly")
def test_file_system_is_that_of_the_given_device() -> None:
    assert disk._file_system(Path("/proc/self").stat().st_dev) == "proc"
    assert disk._file_system(os.makedev(4095, 255)) == ""

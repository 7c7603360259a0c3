# SPDX-License-Identifier: Apache-2.0
"""What a real directory asks of each system. The calls for Windows run here too, with a stand-in for its own API."""

import importlib.util
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType, SimpleNamespace
from unittest import mock

import pytest

from dthreading import _system
from replicas.storage import disk, posix_files
from replicas.storage.disk import Directory


def load_windows_files() -> ModuleType:
    spec = importlib.util.spec_from_file_location("windows_files", Path(disk.__file__).with_name("windows_files.py"))
    module = importlib.util.module_from_spec(spec)
    windows = SimpleNamespace(
        open_shared=lambda path, flags=os.O_RDONLY: os.open(path, flags),
        lock_byte=lambda descriptor, _: posix_files.lock(descriptor),
    )
    with mock.patch.object(sys, "platform", "win32"), mock.patch.object(_system, "windows", windows, create=True):
        spec.loader.exec_module(module)
    return module


windows_files = load_windows_files()


@pytest.fixture(params=[posix_files, windows_files], ids=["posix", "windows"])
def directory(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Directory]:
    monkeypatch.setattr(disk, "system", request.param)
    directory = Directory(tmp_path)
    yield directory
    directory.close()


def open_descriptors() -> int:
    return len(list(Path("/dev/fd").iterdir()))


def test_file_is_written_and_read_at_offsets_renamed_and_removed(directory: Directory) -> None:
    file = directory.create("old")
    file.write(0, b"0123456789")
    file.write(2, b"ab")
    assert [file.read(1, 4), file.read(8, 5)] == [b"1ab4", b"89"]
    file.close()
    directory.rename("old", "new")
    assert directory.names() == ["new"]
    directory.remove("new")
    assert directory.names() == []


def test_syncs_reach_the_system(directory: Directory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[int] = []
    for module, name in (os, "fsync"), (posix_files, "sync_fully"), (disk, "_sync_file"):
        monkeypatch.setattr(module, name, lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    file = directory.create("file")
    file.sync()
    file.close()
    directory.sync()
    Directory(tmp_path / "a" / "b").close()
    assert synced[:2] == [(tmp_path / "file").stat().st_ino, tmp_path.stat().st_ino]
    assert sorted(synced[2:]) == sorted([tmp_path.stat().st_ino, (tmp_path / "a").stat().st_ino])


@pytest.mark.usefixtures("directory")
def test_closing_frees_each_descriptor_once(tmp_path: Path) -> None:
    before = open_descriptors()
    other = Directory(tmp_path)
    other.lock()
    file = other.create("file")
    file.write_durable(0, bytes(4096))
    for _ in range(2):
        file.close()
        other.close()
    assert open_descriptors() <= before


def test_lock_names_its_holder_and_no_earlier_one(directory: Directory, tmp_path: Path) -> None:
    (tmp_path / disk.LOCK_NAME).write_text("1" * 15)
    directory.lock()
    other = Directory(tmp_path)
    with pytest.raises(disk.StorageLocked, match=rf"pid {os.getpid()}\)"):
        other.lock()
    other.close()


@pytest.mark.usefixtures("directory")
def test_file_is_refused_as_a_directory(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(NotADirectoryError):
        disk.system.open_folder(tmp_path / "file")


def test_windows_waits_a_while_for_a_file_that_a_scanner_has_open(monkeypatch: pytest.MonkeyPatch) -> None:
    sleep, denials = mock.Mock(), [PermissionError] * windows_files.RETRIES_MAX
    monkeypatch.setattr(windows_files, "time", SimpleNamespace(sleep=sleep))
    assert windows_files._with_retries(mock.Mock(side_effect=[PermissionError, "opened"])) == "opened"
    sleep.assert_called_once_with(windows_files.RETRY_S)
    assert windows_files._with_retries(mock.Mock(side_effect=[*denials, "opened"])) == "opened"
    with pytest.raises(PermissionError):
        windows_files._with_retries(mock.Mock(side_effect=PermissionError))


def test_short_write_is_continued_where_it_ended(directory: Directory, monkeypatch: pytest.MonkeyPatch) -> None:
    write, pwrite = os.write, os.pwrite
    file = directory.create("file")
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", lambda descriptor, data: write(descriptor, data[:3]))
        patch.setattr(os, "pwrite", lambda descriptor, data, offset: pwrite(descriptor, data[:3], offset))
        file.write(0, b"0123456789")
    assert file.read(0, 20) == b"0123456789"
    file.close()

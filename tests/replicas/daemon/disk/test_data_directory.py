# SPDX-License-Identifier: Apache-2.0
"""Opening and measuring a replica's data directory."""

import os
from pathlib import Path

import pytest

from replicas.daemon.disk.data_directory import disk_bytes, disk_free, exit_on_storage_error, is_gone, open_storage
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings.options import Options, parse
from replicas.replica.audits import CorruptionMark
from replicas.storage import StorageFailed, StorageLocked, StorageRefused
from replicas.storage.disk import LOCK_NAME


@pytest.fixture
def options(tmp_path: Path) -> Options:
    return parse(["--data-dir", str(tmp_path / "data")], {})


@pytest.mark.parametrize(
    ("error", "code"),
    [(StorageLocked, ExitCode.TAKEN), (StorageRefused, ExitCode.REFUSED), (StorageFailed, ExitCode.DISK_FAILED)],
)
def test_storage_error_becomes_exit_code(error: type[Exception], code: ExitCode) -> None:
    with pytest.raises(FatalError, match="the reason") as raised, exit_on_storage_error():
        raise error("the reason")
    assert raised.value.code is code


def test_directory_is_formatted_once_and_locked_while_open(options: Options) -> None:
    with open_storage(options) as storage:
        incarnation = storage.identity.incarnation
        with pytest.raises(StorageLocked), open_storage(options):
            pass
    with open_storage(options) as storage:
        assert storage.identity.incarnation == incarnation


def test_memory_storage_is_formatted_and_writes_nothing(tmp_path: Path) -> None:
    with open_storage(parse(["--memory"], {"XDG_STATE_HOME": str(tmp_path)})) as storage:
        assert storage.identity is not None
    assert not list(tmp_path.iterdir())


def test_directory_with_corruption_mark_is_refused(options: Options) -> None:
    with open_storage(options) as storage:
        storage.form(CorruptionMark("its state differs", b"formation").encode())
    with (
        pytest.raises(FatalError, match="must not be used any more: its state differs") as raised,
        open_storage(options),
    ):
        pass
    assert raised.value.code is ExitCode.DIVERGED


def test_is_gone_after_directory_is_moved_or_replaced(options: Options, tmp_path: Path) -> None:
    directory = options.data_dir
    with open_storage(options):
        assert not is_gone(directory)
        directory.rename(tmp_path / "moved")
        assert is_gone(directory)
        directory.mkdir()
        (directory / LOCK_NAME).write_text(str(os.getpid() + 1))
        assert is_gone(directory)


def test_disk_bytes_counts_allocated_blocks_and_skips_vanished_files(tmp_path: Path) -> None:
    (tmp_path / "segment").write_bytes(os.urandom(100_000))
    (tmp_path / "vanished").symlink_to(tmp_path / "nothing")
    assert disk_bytes(tmp_path) == (tmp_path / "segment").stat().st_blocks * 512


def test_missing_directory_has_no_size_and_unknown_free_space(tmp_path: Path) -> None:
    assert disk_free(tmp_path) > 0
    assert (disk_bytes(tmp_path / "missing"), disk_free(tmp_path / "missing")) == (0, None)

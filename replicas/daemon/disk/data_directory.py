# SPDX-License-Identifier: Apache-2.0
"""Opens a replica's data directory, maps storage errors to exit codes, and measures the directory."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings.options import Options
from replicas.replica.corruption_mark import CorruptionMark
from replicas.storage import MemoryStorage, Storage, StorageFailed, StorageLocked, StorageRefused
from replicas.storage.disk import LOCK_NAME, Directory

__all__ = ["disk_bytes", "disk_free", "exit_on_storage_error", "is_gone", "open_storage"]


@contextlib.contextmanager
def exit_on_storage_error() -> Iterator[None]:
    try:
        yield
    except StorageLocked as error:
        raise FatalError(ExitCode.TAKEN, str(error)) from None
    except StorageRefused as error:
        raise FatalError(ExitCode.REFUSED, str(error)) from None
    except StorageFailed as error:
        raise FatalError(ExitCode.DISK_FAILED, str(error)) from None


@contextlib.contextmanager
def open_storage(options: Options) -> Iterator[Storage | MemoryStorage]:
    """The storage that the options name, formatted and undamaged."""
    storage = MemoryStorage() if options.memory else Storage.open(Directory(options.data_dir))
    with contextlib.closing(storage):
        if storage.recovered.rot is not None:
            raise FatalError(ExitCode.DATA_GONE, storage.recovered.rot)
        if storage.identity is None:
            storage.format(os.urandom(16))
        mark = CorruptionMark.decode(storage.identity.formation) if storage.identity is not None else None
        if mark is not None:
            raise FatalError(ExitCode.DIVERGED, f"{options.data_dir} must not be used any more: {mark.message}")
        yield storage


def is_gone(directory: Path) -> bool:
    """Whether the directory that this process has locked was removed, moved or replaced."""
    try:
        return (directory / LOCK_NAME).read_bytes().strip() != b"%d" % os.getpid()
    except FileNotFoundError:
        return True
    except OSError:  # out of descriptors
        return False


def disk_bytes(directory: Path) -> int:
    """The space that the directory's files take, preallocated segments included, as far as they can be read now."""
    total = 0
    with contextlib.suppress(OSError):  # it was moved away, or we are out of descriptors
        for path in directory.iterdir():
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
    return total


def disk_free(directory: Path) -> int | None:
    """The free space on its file system; None if that is unknown."""
    try:
        return shutil.disk_usage(directory).free
    except OSError:
        return None

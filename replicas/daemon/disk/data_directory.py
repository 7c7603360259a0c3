# SPDX-License-Identifier: Apache-2.0
"""A data directory, opened for a replica that is to serve; and what trouble with storage means to the process."""

from __future__ import annotations

import contextlib
import os
import shutil
from typing import TYPE_CHECKING

from replicas.daemon.exits import CannotGoOn, ExitCode
from replicas.replica.corruption_mark import CorruptionMark
from replicas.storage import MemoryStorage, Storage, StorageFailed, StorageLocked, StorageRefused
from replicas.storage.disk import LOCK_NAME, Directory

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from replicas.daemon.settings.options import Options

__all__ = ["disk_bytes", "disk_free", "ending_with_storage", "is_gone", "open_storage"]


@contextlib.contextmanager
def ending_with_storage() -> Iterator[None]:
    """What storage raises inside ends the process."""
    try:
        yield
    except StorageLocked as error:
        raise CannotGoOn(ExitCode.TAKEN, str(error)) from None
    except StorageRefused as error:
        raise CannotGoOn(ExitCode.REFUSED, str(error)) from None
    except StorageFailed as error:
        raise CannotGoOn(ExitCode.DISK_FAILED, str(error)) from None


@contextlib.contextmanager
def open_storage(options: Options) -> Iterator[Storage | MemoryStorage]:
    """What the options name, formatted and sound. It is closed at the end."""
    storage = MemoryStorage() if options.memory else Storage.open(Directory(options.data_dir))
    try:
        if storage.recovered.rot is not None:
            raise CannotGoOn(ExitCode.DATA_GONE, storage.recovered.rot)
        if storage.identity is None:
            storage.format(os.urandom(16))
        mark = CorruptionMark.decode(storage.identity.formation) if storage.identity is not None else None
        if mark is not None:
            raise CannotGoOn(ExitCode.DIVERGED, f"{options.data_dir} must not be used any more: {mark.sentence}")
        yield storage
    finally:
        storage.close()


def is_gone(directory: Path) -> bool:
    """Whether what this process holds open cannot be found there any more: it was removed, moved or replaced."""
    try:
        return (directory / LOCK_NAME).read_bytes().strip() != b"%d" % os.getpid()
    except FileNotFoundError:
        return True
    except OSError:  # there is no descriptor left to read it with
        return False


def disk_bytes(directory: Path) -> int:
    """What the directory's few files take, segments made ahead included; as far as it can be looked at now."""
    total = 0
    with contextlib.suppress(OSError):  # it was moved away, or there is no descriptor left to read it with
        for path in directory.iterdir():
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
    return total


def disk_free(directory: Path) -> int | None:
    """What may still be written there; None when that cannot be found out now."""
    try:
        return shutil.disk_usage(directory).free
    except OSError:
        return None

# SPDX-License-Identifier: Apache-2.0
"""A data directory, opened for a replica that is to serve; and what trouble with storage means to the process."""

from __future__ import annotations

import contextlib
import os
from typing import TYPE_CHECKING

from replicas.daemon.exits import CannotGoOn, ExitCode
from replicas.replica.corruption_mark import CorruptionMark
from replicas.storage import MemoryStorage, Storage, StorageFailed, StorageLocked, StorageRefused
from replicas.storage.disk import Directory

if TYPE_CHECKING:
    from collections.abc import Iterator

    from replicas.daemon.settings.options import Options

__all__ = ["ending_with_storage", "open_storage"]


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

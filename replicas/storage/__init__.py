# SPDX-License-Identifier: Apache-2.0
"""The durable log, snapshots and identity of one replica. `store.Storage` is the interface to all of it."""

from replicas.storage.directory import Identity, JournalMark
from replicas.storage.files import (
    Disk,
    File,
    NoRoom,
    SnapshotDamaged,
    StorageDamaged,
    StorageError,
    StorageFailed,
    StorageLocked,
    StorageRefused,
    Unwritable,
)
from replicas.storage.memory import MemoryStorage
from replicas.storage.snapshot_file import SnapshotFileWriter, SnapshotHeader
from replicas.storage.store import Recovered, Storage

__all__ = [
    "Disk",
    "File",
    "Identity",
    "JournalMark",
    "MemoryStorage",
    "NoRoom",
    "Recovered",
    "SnapshotDamaged",
    "SnapshotFileWriter",
    "SnapshotHeader",
    "Storage",
    "StorageDamaged",
    "StorageError",
    "StorageFailed",
    "StorageLocked",
    "StorageRefused",
    "Unwritable",
]

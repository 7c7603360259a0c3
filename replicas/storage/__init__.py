# SPDX-License-Identifier: Apache-2.0
"""The durable log, snapshots and identity of one replica. `store.Storage` is the interface to all of it.

- `store.py` opens a data directory, and combines the parts below. `memory.py` is its stand-in without a disk.
- `write_ahead_log.py` appends to the log, and `recovery.py` reads and repairs it at a start.
- `batches.py` defines the format of the log, and `segments.py` preallocates its files.
- `end_mark.py` notices a log that has lost its end.
- `journal.py` lets the embedded group answer before a sync.
- `snapshot_file.py` stores the snapshot, and `directory.py` the replica's identity.
- `salvage.py` reads a directory without changing it, even a damaged one.
- `files.py` defines the interface to a disk. `disk.py` implements it with `posix_files.py` or `windows_files.py`.
"""

from replicas.storage.directory import Identity, JournalMark
from replicas.storage.files import (
    Disk,
    File,
    NoCapacity,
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
    "NoCapacity",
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

# SPDX-License-Identifier: Apache-2.0
"""Prepares a data directory for use: checks that a new one is empty, and removes what a crash left unfinished.

`Storage.format` writes the identity file last, so a directory without one may hold temporary files and blank segments.
"""

from typing import Final

from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import Disk, StorageDamaged, StorageRefused
from replicas.storage.identity_file import IDENTITY_ASIDE
from replicas.storage.segments import (
    FIRST_INDEX,
    SEGMENT_ASIDE,
    SegmentMaker,
    load_segment,
    segment_indexes,
    segment_name,
)
from replicas.storage.snapshot_file import SNAPSHOT_ASIDE, SNAPSHOT_NAME, SNAPSHOT_RECEIVED

__all__ = [
    "ANCHOR_NAME",
    "SOUGHT_NAME",
    "UNFINISHED_NAME",
    "check_empty",
    "create_first_segment",
    "remove_temporary_files",
]

UNFINISHED_NAME: Final = "unfinished"
"""An empty file that marks a directory while a restore or a recovery writes it."""

ANCHOR_NAME: Final = "anchor"
"""The file that shows whether the directory is a copy: see `daemon/disk/anchor.py`."""

SOUGHT_NAME: Final = "sought"
"""The file that keeps a replica from starting, since another group expects a member in its place. It has the reason."""

_TEMPORARY_FILES: Final = (IDENTITY_ASIDE, SEGMENT_ASIDE, SNAPSHOT_ASIDE, SNAPSHOT_RECEIVED)
_IGNORED_FILES: Final = frozenset({"lock", "lost+found", ANCHOR_NAME, END_MARK_NAME, UNFINISHED_NAME})


def check_empty(disk: Disk, names: list[str]) -> None:
    """Raises `StorageRefused` unless the directory is empty, or holds only what an interrupted `format` left."""
    expected = {*_TEMPORARY_FILES, *_IGNORED_FILES, *map(segment_name, segment_indexes(names))}
    foreign = [name for name in names if name not in expected and not name.startswith(".")]
    damaged = f"The data in {disk.name} is damaged:"
    if SNAPSHOT_NAME in foreign:
        raise StorageDamaged(f"{damaged} it holds a replica's snapshot and log, but its identity file is missing.")
    for index in segment_indexes(names):
        if load_segment(disk, index).strip(b"\0"):
            raise StorageDamaged(f"{damaged} it holds a replica's log, but its identity file is missing.")
    if foreign:
        raise StorageRefused(
            f"{disk.name} is not a dthreading directory and is not empty (it holds {foreign[0]}): name a new one."
        )


def remove_temporary_files(disk: Disk, names: list[str]) -> None:
    """Removes the files among `names` that an earlier process did not finish."""
    for name in _TEMPORARY_FILES:
        if name in names:
            disk.remove(name)


def create_first_segment(disk: Disk, segment_bytes: int) -> None:
    """Removes what an interrupted `format` left, and creates the first segment of the log."""
    names = disk.names()
    remove_temporary_files(disk, names)
    for index in reversed(segment_indexes(names)):
        disk.remove(segment_name(index))
    disk.sync()
    _, file = SegmentMaker(disk, segment_bytes, FIRST_INDEX).take(bytes_needed=0)
    file.close()

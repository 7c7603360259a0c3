# SPDX-License-Identifier: Apache-2.0
"""Stores a data directory's identity, and prepares the directory for use.

The identity is one small file, which is replaced atomically:

    "dthreads" | format version | length | CRC32 of the payload | payload: msgpack (incarnation, formation[, journal])

The format version is that of the whole directory. Whatever a later version keeps elsewhere, these first 20 bytes stay
as they are, so that an older server can say which version it does not know.

`Storage.format` writes the identity file last. So a directory without one may hold temporary files and blank segments,
which an interrupted `format` has left. Any other content shows that the directory is damaged, or is not ours.
"""

import struct
from contextlib import closing
from typing import Final, NamedTuple
from zlib import crc32

import msgpack

from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import Disk, StorageDamaged, StorageRefused
from replicas.storage.segments import (
    FIRST_INDEX,
    SEGMENT_ASIDE,
    SegmentMaker,
    load_segment,
    segment_indexes,
    segment_name,
)
from replicas.storage.snapshot_file import SNAPSHOT_ASIDE, SNAPSHOT_NAME, SNAPSHOT_RECEIVED

# --- The identity file

IDENTITY_NAME: Final = "identity"
IDENTITY_ASIDE: Final = "identity.new"
"""The temporary name under which a new identity file is written."""
FORMAT_VERSION: Final = 1
JOURNAL_FORMAT_VERSION: Final = 2
"""The version while a journal is open. A release that would overlook its entries refuses it."""
FORMAT_VERSION_MAX: Final = 15
"""No release may use a higher version. The checksum does not cover the version, so only its range shows damage."""
IDENTITY_BYTES_MAX: Final = 1 << 20
"""The largest payload. A configuration of seven members takes less than a kilobyte."""

_PREFIX: Final = struct.Struct(">8sIII")
_MAGIC: Final = b"dthreads"


class JournalMark(NamedTuple):
    """Says that a journal is open, so that the log may lack entries whose calls were answered.

    The journal is a file that is never synced, in which the embedded group writes entries first: see `journal.py`.
    """

    key: bytes
    """The random key that each of the journal's frames contains."""
    fence_limit: int
    """No entry in the journal has granted a higher fence."""


class Identity(NamedTuple):
    """The contents of the identity file."""

    incarnation: bytes
    """Random bytes that were drawn when the directory was formatted. They tell it from every other directory."""
    formation: bytes | None
    """The replica's place in its group, which is opaque to storage. None until a group is formed."""
    journal: JournalMark | None = None


def write_identity(disk: Disk, identity: Identity) -> None:
    """Replaces the file atomically, and returns when that is durable."""
    if identity.journal is None:
        version = FORMAT_VERSION
        payload = msgpack.packb((identity.incarnation, identity.formation))
    else:
        version = JOURNAL_FORMAT_VERSION
        payload = msgpack.packb(identity)
    assert len(payload) <= IDENTITY_BYTES_MAX
    with closing(disk.create(IDENTITY_ASIDE)) as aside:
        aside.write(0, _PREFIX.pack(_MAGIC, version, len(payload), crc32(payload)) + payload)
        aside.sync()
    disk.rename(IDENTITY_ASIDE, IDENTITY_NAME)
    disk.sync()


def read_identity(disk: Disk) -> Identity:
    """Reads the file. Raises `StorageDamaged` if it is damaged, and `StorageRefused` if its version is unknown."""
    with closing(disk.open(IDENTITY_NAME)) as file:
        raw = file.read(0, _PREFIX.size + IDENTITY_BYTES_MAX)
    damaged = StorageDamaged(f"The identity file of {disk.name} is damaged.")
    if len(raw) < _PREFIX.size:
        raise damaged
    magic, version, length, crc = _PREFIX.unpack_from(raw)
    if magic != _MAGIC or not FORMAT_VERSION <= version <= FORMAT_VERSION_MAX:
        raise damaged
    if version not in {FORMAT_VERSION, JOURNAL_FORMAT_VERSION}:
        raise StorageRefused(
            f"{disk.name} has format version {version}; this server knows up to version {JOURNAL_FORMAT_VERSION}."
            " If no later release has used it, its identity file is damaged: move that file elsewhere, and try again."
        )
    payload = raw[_PREFIX.size :]
    if len(payload) != length or crc32(payload) != crc:
        raise damaged
    match msgpack.unpackb(payload):
        case incarnation, formation if version == FORMAT_VERSION:
            return Identity(incarnation, formation)
        case incarnation, formation, journal if version == JOURNAL_FORMAT_VERSION:
            return Identity(incarnation, formation, JournalMark(*journal))
        case _:
            raise damaged


# --- Preparing a directory

UNFINISHED_NAME: Final = "unfinished"
"""An empty file that marks a directory while a restore or a recovery writes it."""

ANCHOR_NAME: Final = "anchor"
"""The file that shows whether the directory is a copy: see `daemon/disk/data_directory.py`."""

SOUGHT_NAME: Final = "sought"
"""The file that keeps a replica from starting, since another group expects a member in its place.

It contains the reason.
"""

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

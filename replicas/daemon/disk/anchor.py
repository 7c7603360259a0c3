# SPDX-License-Identifier: Apache-2.0
"""The *anchor*: a file by which a replica notices that its data directory is a copy.

The file records its own time of birth. A copying program cannot set that, whereas a rename, a new owner, a reboot and a
remount keep it. It is made anew at each start and stop, so that an older one does not fit even if it is written over
the present file. It also records how far the log went, which shows an older log that was put beside it.

On CephFS, a remount can shift the time of birth by some milliseconds, so a small difference is tolerated. A script can
copy a directory that soon after a stop, however. So the anchor also records its inode number, which must then be the
same. The number is not checked otherwise, because some file systems change it at each mount.

A snapshot of a whole volume keeps times of birth, and some file systems have none. Then only a client that has seen a
later fence can tell (`replicas/replica/clients/session_binder.py`).

An anchor that is missing, unreadable or of another replica says nothing, so deleting it vouches for a copy.
"""

import os
import struct
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final
from zlib import crc32

from dthreading._system.private_files import chown_to_folder_owner
from replicas.storage import Storage
from replicas.storage.directory_setup import ANCHOR_NAME

__all__ = ["is_copy", "set_anchor"]

BIRTH_TOLERANCE_NS: Final = 100_000_000
"""The largest difference between two times of birth that can still be those of one file."""

_FIELDS: Final = struct.Struct(">qQ")
"""The time of birth in nanoseconds, and the number of the log's last batch. A checksum follows."""
_CRC_BYTES: Final = 4
_INODE_BYTES: Final = 16
"""The inode number comes after the checksum. Earlier releases neither write nor read it."""

# From linux/stat.h and linux/fcntl.h. The layout is the same on all architectures.
_AT_FDCWD: Final = -100
_STATX_BTIME: Final = 0x800
_STATX: Final = struct.Struct("=I76xqI164x")
"""`struct statx`: its mask, and the seconds and nanoseconds of `stx_btime`."""


def set_anchor(directory: Path, storage: Storage) -> None:
    """Replaces the anchor, if the disk allows that. Either one is true, so it needs no sync."""
    assert storage.identity is not None
    path = directory / ANCHOR_NAME
    with suppress(OSError):
        path.unlink(missing_ok=True)
        # Not written aside: on Windows, a renamed file takes the time of birth of the one that it replaces.
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            chown_to_folder_owner(file.fileno(), directory)
            fields = _FIELDS.pack(_birth_ns(path), storage.last_batch)
            file.write(_with_checksum(fields, storage.identity.incarnation) + _inode(path))


def is_copy(directory: Path, storage: Storage) -> bool:
    """Whether the directory, or its log, is known to be a copy."""
    assert storage.identity is not None
    path = directory / ANCHOR_NAME
    try:
        with path.open("rb") as file:
            data = file.read(_FIELDS.size + _CRC_BYTES)
            recorded_inode = file.read(_INODE_BYTES)
        birth_ns = _birth_ns(path)
        tolerance_ns = BIRTH_TOLERANCE_NS if recorded_inode in {b"", _inode(path)} else 0
    except OSError:
        return False
    fields = data[: _FIELDS.size]
    if len(fields) < _FIELDS.size or data != _with_checksum(fields, storage.identity.incarnation):
        return False
    recorded_ns, last_batch = _FIELDS.unpack(fields)
    has_other_birth = bool(recorded_ns and birth_ns) and abs(recorded_ns - birth_ns) > tolerance_ns
    return has_other_birth or storage.last_batch < int(last_batch)


def _with_checksum(fields: bytes, incarnation: bytes) -> bytes:
    return fields + crc32(incarnation + fields).to_bytes(_CRC_BYTES)


def _inode(path: Path) -> bytes:
    return path.stat().st_ino.to_bytes(_INODE_BYTES)


def _birth_ns(path: Path) -> int:
    """When the file was made; 0 if the system does not say."""
    if sys.platform != "linux":
        return int(getattr(path.stat(), "st_birthtime", 0) * 1e9)
    with suppress(ImportError, OSError, AttributeError):  # no ctypes, a static build, or no such function
        import ctypes  # noqa: PLC0415 - `os.stat` lacks that time on Linux

        result = ctypes.create_string_buffer(_STATX.size)
        if ctypes.CDLL(None).statx(_AT_FDCWD, os.fsencode(path), 0, _STATX_BTIME, result) == 0:
            mask, seconds, nanoseconds = _STATX.unpack(result.raw)
            return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0
    return 0

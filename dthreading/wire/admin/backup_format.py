# SPDX-License-Identifier: Apache-2.0
"""The file format of a backup: the state of a group, its id, and a checksum.

    header     the line "dthreading backup 1", where 1 is the version of the format
    state      any number of bytes
    metadata   the group's id and the time, as a msgpack array
    length     of the metadata, in 4 bytes, big-endian
    checksum   BLAKE2b of all that precedes it, in 32 bytes

The state is a snapshot, opaque here. The checksum is verified when the file is written and when it is restored.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack, unpack

__all__ = ["CHECKSUM_BYTES", "PART_BYTES", "Backup", "BackupChecker", "sealed"]

_MAGIC: Final = b"dthreading backup "
_HEADER: Final = _MAGIC + b"1\n"
_LENGTH_BYTES: Final = 4
CHECKSUM_BYTES: Final = 32
PART_BYTES: Final = 1024 * 1024
"""The size of one read, or of one answer: a sixteenth of the largest frame."""


class BackupChecker:
    """Verifies the checksum of a backup that arrives in parts of any size."""

    def __init__(self) -> None:
        self._checksum = hashlib.blake2b(digest_size=CHECKSUM_BYTES)
        self._tail = b""
        """The last bytes so far. They are not summed yet, since they may be the checksum itself."""
        self.size = 0

    def update(self, part: bytes) -> None:
        """Takes the next bytes."""
        self.size += len(part)
        self._tail += part
        self._checksum.update(self._tail[:-CHECKSUM_BYTES])
        self._tail = self._tail[-CHECKSUM_BYTES:]

    @property
    def is_whole(self) -> bool:
        """Whether the bytes so far are a complete, undamaged backup."""
        return self._checksum.digest() == self._tail


def sealed(state: Iterable[bytes], group: str, time_s: int) -> Iterator[bytes]:
    """Yields the backup file for a state, in parts of about `PART_BYTES`. `time_s` is the present Unix time."""
    metadata = pack((group, time_s))
    trailer = metadata + len(metadata).to_bytes(_LENGTH_BYTES, "big")
    checksum = hashlib.blake2b(digest_size=CHECKSUM_BYTES)
    pending = bytearray()
    for piece in chain((_HEADER,), state, (trailer,)):
        checksum.update(piece)
        pending += piece
        while len(pending) >= PART_BYTES:
            yield bytes(pending[:PART_BYTES])
            del pending[:PART_BYTES]
    yield bytes(pending) + checksum.digest()


class Backup(NamedTuple):
    """A backup file whose checksum was verified."""

    path: Path
    size: int
    """The size of the state."""
    group: str
    time_s: int

    @classmethod
    def open(cls, path: Path) -> Backup:
        """Reads and verifies the whole file.

        Raises:
            OSError: it cannot be read.
            ProtocolError: it is not a backup, or is damaged.

        """
        checker = BackupChecker()
        with path.open("rb") as file:
            header = file.read(len(_HEADER))
            if header != _HEADER:
                problem = f"{path} is no backup"
                if header.startswith(_MAGIC):
                    problem += " that this version can read: it was made by a newer one"
                raise ProtocolError(f"{problem}; `dthreading backup FILE` makes one")
            checker.update(header)
            while part := file.read(PART_BYTES):
                checker.update(part)
            if not checker.is_whole:
                raise ProtocolError(f"{path} is damaged or cut short: its checksum does not match its contents")
            metadata_end = checker.size - CHECKSUM_BYTES - _LENGTH_BYTES
            file.seek(metadata_end)
            length = int.from_bytes(file.read(_LENGTH_BYTES), "big")
            file.seek(metadata_end - length)
            group, time_s = unpack(file.read(length))
        return cls(path, metadata_end - length - len(_HEADER), group, time_s)

    def state(self) -> Iterator[bytes]:
        """Reads the state from the file, in parts of `PART_BYTES`."""
        left = self.size
        with self.path.open("rb") as file:
            file.seek(len(_HEADER))
            while part := file.read(min(left, PART_BYTES)):
                left -= len(part)
                yield part

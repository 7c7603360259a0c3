# SPDX-License-Identifier: Apache-2.0
"""The file format of a backup: the state of a group, its id, and a checksum.

    "dthreading backup 1", end of line | state | group, time | length of these | checksum of all before it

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

__all__ = ["Backup", "BackupChecker", "sealed"]

_KIND: Final = b"dthreading backup "
_HEAD: Final = _KIND + b"1\n"
_LENGTH_BYTES: Final = 4
CHECKSUM_BYTES: Final = 32
PART_BYTES: Final = 1024 * 1024
"""The size of one read, or of one answer: a sixteenth of the largest frame."""


class BackupChecker:
    """Verifies the checksum of a backup that arrives in parts of any size."""

    def __init__(self) -> None:
        self._sum = hashlib.blake2b(digest_size=CHECKSUM_BYTES)
        self._last = b""
        self.size = 0

    def update(self, part: bytes) -> None:
        """Takes the next bytes."""
        self.size += len(part)
        self._last += part
        self._sum.update(self._last[:-CHECKSUM_BYTES])
        self._last = self._last[-CHECKSUM_BYTES:]

    @property
    def is_whole(self) -> bool:
        """Whether the bytes so far are a complete, undamaged backup."""
        return self._sum.digest() == self._last


def sealed(state: Iterable[bytes], group: str, time_s: int) -> Iterator[bytes]:
    """The backup file for a state, in parts of `PART_BYTES`. `time_s`: when it is made, in Unix time."""
    about = pack((group, time_s))
    end = about + len(about).to_bytes(_LENGTH_BYTES, "big")
    total, pending = hashlib.blake2b(digest_size=CHECKSUM_BYTES), bytearray()
    for piece in chain((_HEAD,), state, (end,)):
        total.update(piece)
        pending += piece
        while len(pending) >= PART_BYTES:
            yield bytes(pending[:PART_BYTES])
            del pending[:PART_BYTES]
    yield bytes(pending) + total.digest()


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
            ProtocolError: it is no backup, or not as it was written; says which.

        """
        checker = BackupChecker()
        with path.open("rb") as file:
            head = file.read(len(_HEAD))
            if head != _HEAD:
                newer = " that this version can read: it was made by a newer one" if head.startswith(_KIND) else ""
                raise ProtocolError(f"{path} is no backup{newer}; `dthreading backup FILE` makes one")
            checker.update(head)
            while part := file.read(PART_BYTES):
                checker.update(part)
            if not checker.is_whole:
                raise ProtocolError(f"{path} is damaged or cut short: its checksum is not that of what it holds")
            end = checker.size - CHECKSUM_BYTES - _LENGTH_BYTES
            file.seek(end)
            length = int.from_bytes(file.read(_LENGTH_BYTES), "big")
            file.seek(end - length)
            group, time_s = unpack(file.read(length))
        return cls(path, end - length - len(_HEAD), group, time_s)

    def state(self) -> Iterator[bytes]:
        """The state that `sealed` was given, in parts of `PART_BYTES`."""
        left = self.size
        with self.path.open("rb") as file:
            file.seek(len(_HEAD))
            while left and (part := file.read(min(left, PART_BYTES))):
                left -= len(part)
                yield part

# SPDX-License-Identifier: Apache-2.0
"""The file format of a backup: the state of a group, its id, and a checksum.

    header     the line "dthreading backup 1", where 1 is the version of the format
    state      any number of bytes
    metadata   the group's id and the time, as a msgpack array
    length     of the metadata, in 4 bytes, big-endian
    checksum   BLAKE2b of all that precedes it, in 32 bytes

The state is a snapshot, of which only the slot is read here. The checksum is verified when the file is written and when
it is restored.
"""

import hashlib
import io
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.codec import pack, unpack

_MAGIC: Final = b"dthreading backup "
_HEADER: Final = _MAGIC + b"1\n"
_LENGTH_BYTES: Final = 4
CHECKSUM_BYTES: Final = 32
PART_BYTES: Final = 1024 * 1024
"""The size of one read, or of one answer: a sixteenth of the largest frame."""


class BackupDamaged(ProtocolError):
    """The input begins as a backup, but its checksum does not match."""


class BackupChecker:
    """Verifies the checksum of a backup that arrives in parts of any size."""

    def __init__(self) -> None:
        self._checksum = hashlib.blake2b(digest_size=CHECKSUM_BYTES)
        self._tail = b""
        """The last bytes so far. They are not summed yet, since they may be the checksum itself."""
        self.size = 0
        """The number of bytes so far, including the header and the checksum."""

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

    name: str
    """The name by which error messages refer to the backup."""
    open_file: Callable[[], BinaryIO]
    """Opens the backup again, at its first byte."""
    size: int
    """The size of the state alone, in bytes."""
    group: str
    """The id of the group whose state this is."""
    time_s: int
    """When the backup was made, as a Unix time."""

    @classmethod
    def open(cls, path: Path) -> Backup:
        """Reads and verifies the whole file.

        Raises:
            OSError: the file cannot be read.
            ProtocolError: the file is not a backup, or is damaged.

        """
        return cls._verify(str(path), lambda: path.open("rb"))

    @classmethod
    def read(cls, name: str, stream: BinaryIO) -> Backup:
        """Like `open`, for a stream that can be read only once. The backup is kept in memory."""
        copy = io.BytesIO()
        copy.write(_read_header(name, stream))
        while part := stream.read(PART_BYTES):
            copy.write(part)
        return cls._verify(name, lambda: io.BytesIO(copy.getvalue()))

    @classmethod
    def _verify(cls, name: str, open_file: Callable[[], BinaryIO]) -> Backup:
        """Verifies the checksum, and reads the metadata. Raises ProtocolError as `open` does."""
        checker = BackupChecker()
        with open_file() as file:
            checker.update(_read_header(name, file))
            while part := file.read(PART_BYTES):
                checker.update(part)
            if not checker.is_whole:
                raise BackupDamaged(f"{name} is damaged or cut short: its checksum does not match its contents")
            metadata_end = checker.size - CHECKSUM_BYTES - _LENGTH_BYTES
            file.seek(metadata_end)
            length = int.from_bytes(file.read(_LENGTH_BYTES), "big")
            file.seek(metadata_end - length)
            group, time_s = unpack(file.read(length))
        return cls(name, open_file, metadata_end - length - len(_HEADER), group, time_s)

    def state(self) -> Iterator[bytes]:
        """Reads the state from the file, in parts of `PART_BYTES`."""
        left = self.size
        with self.open_file() as file:
            file.seek(len(_HEADER))
            while part := file.read(min(left, PART_BYTES)):
                left -= len(part)
                yield part

    def slot(self) -> int:
        """Reads the state's slot from the snapshot's first record. Raises ProtocolError if it has none.

        A record is four bytes of length and a msgpack array. `replicas/machine/snapshot_records.py` defines that
        format, but this package may not import it.
        """
        head = next(self.state(), b"")
        length = int.from_bytes(head[:_LENGTH_BYTES], "big")
        match unpack(head[_LENGTH_BYTES : _LENGTH_BYTES + length]):
            case (_record_type, _format, int(slot), *_):
                return slot
        raise ProtocolError(f"{self.name} holds no state of a group")


def _read_header(name: str, file: BinaryIO) -> bytes:
    """Reads and returns the header. Raises ProtocolError unless it is that of a backup."""
    header = file.read(len(_HEADER))
    if header != _HEADER:
        problem = f"{name} is no backup"
        if header.startswith(_MAGIC):
            problem += " that this version can read: it was made by a newer one"
        raise ProtocolError(f"{problem}; `dthreading backup FILE` makes one")
    return header

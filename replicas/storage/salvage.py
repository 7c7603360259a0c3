# SPDX-License-Identifier: Apache-2.0
"""Reads a data directory without changing it, including the intact parts of a damaged one.

`ReadOnlyDirectory` serves the commands that must leave a directory as it is. `Storage.open` repairs what a crash has
left, but reads nothing that it has written. So on this disk, which discards all changes, it finds the same state as a
start would.

`read_intact_data` goes on where recovery would stop at the first fault. All that it returns has passed a checksum. But
entries may be missing anywhere, so no replica may start from it.
"""

import errno
import os
import sys
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

from replicas.paxos.values import NO_BALLOT, Ballot, Entry
from replicas.storage import batches
from replicas.storage.batches import HEADER_BYTES, STAMP_BYTES, Header, decode_intact
from replicas.storage.directory import IDENTITY_NAME, Identity, read_identity
from replicas.storage.disk import LOCK_NAME, NO_FLOCK_ERRNOS, DirectoryFile, locked_by
from replicas.storage.end_mark import LogEnd, read_end_mark
from replicas.storage.files import SECTOR, Disk, File, StorageDamaged, StorageRefused
from replicas.storage.journal import JOURNAL_NAME, salvage_journal
from replicas.storage.segments import load_segment, segment_indexes
from replicas.storage.snapshot_file import SNAPSHOT_NAME, SnapshotHeader, read_header

# --- A directory that is only read

if sys.platform == "win32":
    from replicas.storage import windows_files as system
else:
    from replicas.storage import posix_files as system


_READ_FLAGS: Final[int] = os.O_RDONLY | getattr(os, "O_BINARY", 0) | getattr(os, "O_NOFOLLOW", 0)

_NO_DESCRIPTOR: Final = -1


class ReadOnlyFile(DirectoryFile):
    """A file whose writes are discarded."""

    __slots__ = ()

    def write(self, offset: int, data: bytes) -> None:
        pass

    def write_durable(self, offset: int, data: bytes) -> None:
        pass

    def try_to_allocate(self, offset: int, length: int) -> bool:  # noqa: ARG002 - nothing is allocated
        return True

    def sync(self) -> None:
        pass


class ReadOnlyDirectory:
    """An existing directory whose changes are discarded. It implements `files.Disk`, which documents the methods."""

    replaces_open_files = True

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._lock = _NO_DESCRIPTOR

    @property
    def name(self) -> str:
        return str(self._path)

    def lock(self) -> None:
        """Keeps a replica out. A copy may have no lock file, or lie on a file system without locks."""
        try:
            self._lock = self._open(LOCK_NAME)
            system.lock_for_reading(self._lock)
        except FileNotFoundError:
            pass
        except BlockingIOError as error:
            locked = locked_by(self._lock, self.name)
            self.close()
            raise locked from error
        except OSError as error:
            self.close()
            if error.errno not in NO_FLOCK_ERRNOS:
                raise StorageRefused(f"{self._path / LOCK_NAME} cannot be read: {error.strerror}.") from error

    def names(self) -> list[str]:
        return sorted(os.listdir(self._path))  # noqa: PTH208 - names are wanted, not paths

    def open(self, name: str) -> File:
        return ReadOnlyFile(self._open(name))

    def _open(self, name: str) -> int:
        path = self._path / name
        if path.is_dir():  # a start fails on it, since only opening it for reading is allowed
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(path))
        return os.open(path, _READ_FLAGS)

    def create(self, name: str) -> File:  # noqa: ARG002 - no file is made
        return ReadOnlyFile(_NO_DESCRIPTOR)

    def rename(self, old: str, new: str) -> None:
        pass

    def remove(self, name: str) -> None:
        pass

    def sync(self) -> None:
        pass

    def close(self) -> None:
        if self._lock != _NO_DESCRIPTOR:
            os.close(self._lock)
            self._lock = _NO_DESCRIPTOR


# --- Reading a damaged directory

DAMAGE_ERRNOS: Final = frozenset({errno.EIO, errno.EBADMSG, errno.EISDIR, getattr(errno, "EUCLEAN", errno.EIO)})
"""The errors of a bad sector or a corrupt file system. After any other, such as EACCES, the data may still be there."""

_BLOCK_BYTES: Final = 4096
"""The unit in which a file is read after an error. A file system fails a whole block for one bad sector."""


class _DamagedFile(ReadOnlyFile):
    """A file whose unreadable blocks read as zeros."""

    __slots__ = ()

    def read(self, offset: int, length: int) -> bytes:
        try:
            return super().read(offset, length)
        except OSError as error:
            if error.errno not in DAMAGE_ERRNOS:
                raise
        end = min(offset + length, self.size())
        next_block = offset - offset % _BLOCK_BYTES + _BLOCK_BYTES
        if end <= next_block:
            return bytes(max(0, end - offset))
        starts = [offset, *range(next_block, end, _BLOCK_BYTES)]
        return b"".join(self.read(start, stop - start) for start, stop in zip(starts, [*starts[1:], end], strict=True))


class DamagedDirectory(ReadOnlyDirectory):
    """A directory in which a file that damage keeps from being opened counts as missing."""

    ignored: str | None = None
    """The name of a further file that counts as missing."""

    def names(self) -> list[str]:
        return [name for name in super().names() if name != self.ignored and self._is_file(name)]

    def lock(self) -> None:
        if LOCK_NAME in self.names():
            super().lock()

    def _is_file(self, name: str) -> bool:
        try:
            return (self._path / name).is_file()
        except OSError as error:
            if error.errno not in DAMAGE_ERRNOS:
                raise
            return False

    def open(self, name: str) -> File:
        return _DamagedFile(self._open(name))

    def changed_at_s(self) -> float:
        """The latest time at which the directory or a file in it was changed."""
        paths: list[Path] = [self._path, *(self._path / name for name in self.names())]
        return max(path.stat().st_mtime for path in paths)


class IntactData(NamedTuple):
    """The readable contents of a directory, apart from the snapshot's contents."""

    identity: Identity | None
    snapshot: SnapshotHeader | None
    """The snapshot's header, even if the contents are damaged."""
    entries: dict[int, Entry]
    """The latest readable entry of each slot, from the log or the journal."""
    last_slot: int
    """The highest slot that is known to have been written."""
    promised: Ballot
    end: LogEnd | None


class _FoundBatch(NamedTuple):
    """A batch of which a header was found."""

    header: Header
    entries: list[Entry]
    """The entries whose records are intact."""


def read_intact_data(disk: Disk) -> IntactData:
    """Reads the directory. Raises `StorageRefused` if it has a newer format, which would be misread."""
    names = disk.names()
    identity = None
    if IDENTITY_NAME in names:
        with suppress(StorageDamaged):
            identity = read_identity(disk)
    snapshot = None
    if SNAPSHOT_NAME in names:
        with closing(disk.open(SNAPSHOT_NAME)) as file:
            snapshot = read_header(file)
    end = read_end_mark(disk, identity.incarnation) if identity is not None else None
    found: list[_FoundBatch] = []
    # Without an end mark that fits the identity, that file may be the foreign one instead of the log.
    owner = batches.owner_of(identity.incarnation) if identity is not None and end is not None else None
    for index in segment_indexes(names):
        data = load_segment(disk, index)
        if owner is None or not _is_foreign(data, owner):
            found += _find_batches(data)
    entries = {entry.slot: entry for batch in _one_log(found) for entry in batch.entries}
    if JOURNAL_NAME in names:
        mark = identity.journal if identity is not None else None
        entries |= {entry.slot: entry for entry in salvage_journal(disk, mark.key if mark is not None else None)}
    slots = [*entries, *(batch.header.last for batch in found)]
    ballots = [batch.header.promised for batch in found]
    if snapshot is not None:
        slots.append(snapshot.slot)
        ballots.append(snapshot.promised)
    if end is not None:
        slots.append(end.last_slot)
    return IntactData(identity, snapshot, entries, max(slots, default=0), max(ballots, default=NO_BALLOT), end)


def _is_foreign(data: bytes, owner: bytes) -> bool:
    """Whether the segment begins with batches of which some name another owner, and none names this one."""
    owners = set()
    position = 0
    while (batch := batches.read(data, position)) is not None:
        if batch.owner == owner:
            return False
        owners.add(batch.owner)
        position += batch.header.sectors * SECTOR
    return bool(owners - {batches.NO_OWNER})


def _find_batches(data: bytes) -> Iterator[_FoundBatch]:
    """Yields each batch of a segment that still has its header at either end."""
    end = 0  # of the batch before
    for at in batches.written_sectors(data):
        if at < end:
            continue
        if header := batches.header_at(data, at):
            start = at
        elif header := batches.trailer_at(data, at):
            start = at + SECTOR - header.sectors * SECTOR
        else:
            continue
        # Users' data may imitate a header, but neither a stamp nor the place after the batch before.
        if start == end or batches.stamp_at(data, at) == header.number:
            yield _FoundBatch(header, _intact_entries(data, start, header) if start >= 0 else [])
            end = _end_of(data, start, header)


def _end_of(data: bytes, start: int, header: Header) -> int:
    """Returns where the batch ends, or where another begins before that, since a header may be out of place."""
    end = start + header.sectors * SECTOR
    for at in range(max(start + SECTOR, 0), min(end, len(data)), SECTOR):
        other = batches.header_at(data, at)
        if other is not None and other.number == batches.stamp_at(data, at) != header.number:
            return at
    return end


def _intact_entries(data: bytes, start: int, header: Header) -> list[Entry]:
    sectors = range(start, min(start + header.sectors * SECTOR, len(data)), SECTOR)
    stream = b"".join([data[at + STAMP_BYTES : at + SECTOR] for at in sectors])
    body = stream[HEADER_BYTES : HEADER_BYTES + header.length]
    return list(decode_intact(body, range(header.first, header.last + 1)))


def _one_log(found: list[_FoundBatch]) -> Iterator[_FoundBatch]:
    """Yields the batches in order, without those whose chain shows that they belong to another log."""
    chains: defaultdict[int, set[bytes]] = defaultdict(set)  # by number, of the batches that were yielded
    for batch in sorted(found, key=lambda batch: (batch.header.number, batch.header.segment)):
        header = batch.header
        own_chains = chains[header.number]
        predecessors = chains.get(header.number - 1)
        if predecessors is None or header.previous in predecessors:
            own_chains.add(header.chain)
            yield batch

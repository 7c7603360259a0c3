# SPDX-License-Identifier: Apache-2.0
"""The journal: a file that is never synced, for chosen entries that are not in the log yet.

It survives the end of its process. A power cut may leave any of its sectors, so it is read only up to the first frame
that is not whole:

    length of the records | their keyed hash | records

Once the log has all its entries, the journal is overwritten from its beginning. The key keeps what an earlier process
wrote, and users' data in the remains of a longer frame, from being taken for a frame.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import closing
from hashlib import blake2b
from typing import Final

from replicas.paxos.values import Entry
from replicas.storage.files import Disk
from replicas.storage.records import decode_all, encode_entry

__all__ = ["JOURNAL_NAME", "Journal", "read_journal"]

JOURNAL_NAME: Final = "journal"

JOURNAL_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limits what one sync has to move into the log. Writing this much takes a disk about as long as a sync does."""

_HASH_BYTES: Final = 16
_HEAD: Final = struct.Struct(f">I{_HASH_BYTES}s")


class Journal:
    """The writer of a journal. Creating it empties the file."""

    def __init__(self, disk: Disk, key: bytes) -> None:
        self._file = disk.create(JOURNAL_NAME)
        self._hasher = _new_hasher(key)
        self._position = 0

    def append(self, entries: Iterable[Entry]) -> bool:
        """Writes the entries as one frame. Returns False if there is no room for it."""
        records = b"".join(map(encode_entry, entries))
        end = self._position + _HEAD.size + len(records)
        if end > JOURNAL_BYTES_MAX:
            return False
        self._file.write(self._position, _HEAD.pack(len(records), _hash(records, self._hasher)) + records)
        self._position = end
        return True

    def rewind(self) -> None:
        """Lets the next frame overwrite the beginning of the file. All entries so far must be durable in the log."""
        self._position = 0

    def close(self) -> None:
        self._file.close()


def read_journal(disk: Disk, key: bytes, last_slot: int) -> list[Entry]:
    """The entries that follow `last_slot` without a gap."""
    with closing(disk.open(JOURNAL_NAME)) as file:
        data = file.read(0, file.size())
    entries: list[Entry] = []
    for records in _frames(data, key):
        for entry in decode_all(records):
            assert isinstance(entry, Entry)
            next_slot = last_slot + len(entries) + 1
            if entry.slot == next_slot:  # others are in the log already, or lie beyond a gap
                entries.append(entry)
    return entries


def _frames(data: bytes, key: bytes) -> Iterator[bytes]:
    """Yields the encoded records of each frame, up to the first frame whose hash is wrong."""
    hasher = _new_hasher(key)
    position = 0
    while position + _HEAD.size <= len(data):
        length, expected = _HEAD.unpack_from(data, position)
        start = position + _HEAD.size
        position = start + length
        records = data[start:position]
        if _hash(records, hasher) != expected:
            return
        yield records


def _new_hasher(key: bytes) -> blake2b:
    return blake2b(digest_size=_HASH_BYTES, key=key)


def _hash(records: bytes, hasher: blake2b) -> bytes:
    copy = hasher.copy()  # quicker than setting up a new one with the key
    copy.update(records)
    return copy.digest()

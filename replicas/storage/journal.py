# SPDX-License-Identifier: Apache-2.0
"""Reads and writes the *journal*: a file that is never synced, for chosen entries that are not in the log yet.

The embedded group answers a call as soon as its entry is in the journal, without waiting for a sync. The journal
survives the end of its process. A power cut may leave any of its sectors, so it is read only up to the first frame that
is not whole. A frame has this format:

    length of the body | its CRC32 | key | body: a msgpack array of entries

Once the log has all its entries, the journal is overwritten from its beginning. Old data therefore follows the last
frame: what an earlier process wrote, or users' data in the remains of a longer frame. The random key keeps that from
being taken for a frame.
"""

import re
import struct
from collections.abc import Iterator
from contextlib import closing
from typing import Final
from zlib import crc32

import msgpack

from replicas.paxos.values import Ballot, Entry
from replicas.storage.files import Disk

JOURNAL_NAME: Final = "journal"

JOURNAL_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limits what one sync has to move into the log. Writing this much takes a disk about as long as a sync does."""

KEY_BYTES: Final = 16
"""The size of the random key, which is too long to occur in other data by chance."""

_HEAD: Final = struct.Struct(f">II{KEY_BYTES}s")


class Journal:
    """The writer of a journal. Creating it empties the file."""

    def __init__(self, disk: Disk, key: bytes) -> None:
        assert len(key) == KEY_BYTES
        self._file = disk.create(JOURNAL_NAME)
        self._key = key
        self._packer = msgpack.Packer()
        self._position = 0

    def append(self, entries: list[Entry]) -> bool:
        """Writes the entries as one frame. Returns False if it does not fit."""
        body = self._packer.pack(entries)
        frame = _HEAD.pack(len(body), crc32(body), self._key) + body
        end = self._position + len(frame)
        if end > JOURNAL_BYTES_MAX:
            return False
        self._file.write(self._position, frame)
        self._position = end
        return True

    def rewind(self) -> None:
        """Lets the next frame overwrite the beginning of the file. All entries so far must be durable in the log."""
        self._position = 0

    def close(self) -> None:
        self._file.close()


def read_journal(disk: Disk, key: bytes, last_slot: int) -> list[Entry]:
    """Returns the journal's entries that follow `last_slot` without a gap."""
    with closing(disk.open(JOURNAL_NAME)) as file:
        data = file.read(0, file.size())
    entries: list[Entry] = []
    for body in _frames(data, key):
        for slot, ballot, kind, value in msgpack.unpackb(body):
            next_slot = last_slot + len(entries) + 1
            if slot == next_slot:  # others are in the log already, or lie beyond a gap
                entries.append(Entry(slot, Ballot(*ballot), kind, value))
    return entries


def salvage_journal(disk: Disk, key: bytes | None) -> Iterator[Entry]:
    """Yields the entries of every whole frame, also after a damaged one. Without `key`, the first frame's is used."""
    with closing(disk.open(JOURNAL_NAME)) as file:
        data = file.read(0, file.size())
    key_offset = _HEAD.size - KEY_BYTES
    key = key or data[key_offset : _HEAD.size]
    if not any(key):
        return
    for match in re.finditer(re.escape(key), data):
        start = match.start() - key_offset
        if start >= 0:
            length, _, _ = _HEAD.unpack_from(data, start)
            for body in _frames(data[start : match.end() + length], key):
                yield from (Entry(slot, Ballot(*ballot), *rest) for slot, ballot, *rest in msgpack.unpackb(body))


def _frames(data: bytes, key: bytes) -> Iterator[bytes]:
    """Yields the body of each frame, up to the first frame whose key or checksum is wrong."""
    position = 0
    while position + _HEAD.size <= len(data):
        length, checksum, frame_key = _HEAD.unpack_from(data, position)
        start = position + _HEAD.size
        position = start + length
        body = data[start:position]
        if frame_key != key:
            return
        if not body or crc32(body) != checksum:  # zeros in a lost sector read as an empty body and its checksum
            return
        yield body

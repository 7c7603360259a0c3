# SPDX-License-Identifier: Apache-2.0
"""Encodes and decodes one record of the log.

    length of value | type | entry kind | slot | ballot | CRC32 of all else | value

A promise is not a record: it is in every batch's header (twice), so the newest batch alone tells what was promised.
"""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple
from zlib import crc32

from replicas.paxos.values import Ballot, Entry

_HEAD: Final = struct.Struct(">IBBQQQ")
_CRC: Final = struct.Struct(">I")
_LAST: Final = struct.Struct(">Q")
HEAD_BYTES: Final = _HEAD.size + _CRC.size
_TYPE_OFFSET: Final = 4
"""Where a record has its type: after the length."""

# The types of records.
_ACCEPTED: Final = 1
_DOUBTFUL: Final = 2


class Doubtful(NamedTuple):
    """Says that damage has destroyed whatever was accepted in the slots from `first` to `last`, inclusive."""

    first: int
    last: int


Stored = Entry | Doubtful


def encode_entry(entry: Entry) -> bytes:
    """Encodes an accepted entry as a record."""
    slot, (round_, replica), kind, value = entry
    head = _HEAD.pack(len(value), _ACCEPTED, kind, slot, round_, replica)
    return head + _CRC.pack(crc32(value, crc32(head))) + value


def encode_doubtful(record: Doubtful) -> bytes:
    """Encodes a range of doubtful slots: the first as the record's slot, and the last as its value."""
    head = _HEAD.pack(_LAST.size, _DOUBTFUL, 0, record.first, 0, 0)  # the kind and the ballot are unused
    value = _LAST.pack(record.last)
    return head + _CRC.pack(crc32(value, crc32(head))) + value


def decode_all(body: bytes) -> Iterator[Stored]:
    """The records of a body, up to its end or to the first damaged one, after which no length can be trusted."""
    position = 0
    while position + HEAD_BYTES <= len(body):
        length, type_, kind, slot, round_, replica = _HEAD.unpack_from(body, position)
        start = position + HEAD_BYTES
        end = start + length
        if end > len(body):
            return
        value = body[start:end]
        (crc,) = _CRC.unpack_from(body, start - _CRC.size)
        if crc32(value, crc32(body[position : start - _CRC.size])) != crc:
            return
        if type_ == _ACCEPTED:
            yield Entry(slot, Ballot(round_, replica), kind, value)
        elif type_ == _DOUBTFUL and length == _LAST.size:
            (last,) = _LAST.unpack(value)
            yield Doubtful(slot, last)
        else:
            return
        position = end


def decode_intact(body: bytes, slots: range) -> Iterator[Entry]:
    """The intact entries of a damaged body, which has written only these slots. It searches on after a bad record."""
    position = 0
    while 0 <= position <= len(body) - HEAD_BYTES:
        length, _, _, slot, _, _ = _HEAD.unpack_from(body, position)
        end = position + HEAD_BYTES + length
        is_plausible = slot in slots and end <= len(body)
        record = next(decode_all(body[position:end]), None) if is_plausible else None
        if isinstance(record, Entry):
            yield record
            position = end
        else:
            position = body.find(_ACCEPTED, position + _TYPE_OFFSET + 1) - _TYPE_OFFSET

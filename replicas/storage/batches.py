# SPDX-License-Identifier: Apache-2.0
"""Defines the format of the log on disk, and tells an interrupted write from damage.

After a crash, the last write may be unreadable for two reasons. If a power cut has interrupted it, nobody has relied on
it, and it can be dropped. If it was complete and was damaged later, a client may have been answered, and dropping it
would lose that call in silence. The format lets recovery tell the two apart.

A *batch* is the records that one sync makes durable. It fills whole sectors, and each sector opens with a stamp that
holds the batch's number; the remaining bytes of all its sectors form one stream:

    header | records | zeros | owner | header again

The header is at both ends, so that one bad sector cannot destroy the promise and the range of slots. Its *mark* says
which batch was durable before this one was written (always the previous one, as one is written at a time), and its
*chain* is a hash over the chain before it and all of the batch, so a batch follows one predecessor only.

The *owner* is a hash of the directory's incarnation, which tells this replica's log from any other. It takes the place
of the last zeros, so a batch that has too few of those lacks it, as do the batches of earlier releases.

Segments are zeroed before use, so a sector of nothing but zeros was never written. That classifies a batch that cannot
be read:

    a later batch exists anywhere      its mark says that this one was durable: rot
    some sector of it is zeros         it was cut short by a crash, and never acknowledged: torn
    every sector has been written      it may have been acknowledged: doubtful, for the slots its header names
    ... and neither header is left     the promised ballot is unknown: rot

*Rot* is damage to data that was durable. Unlike the other two cases, it cannot be repaired.

The records of a batch have this format:

    length of value | type | entry kind | slot | ballot | CRC32 of all else | value

A promise is not a record: it is in every batch's header (twice), so the newest batch alone tells what was promised.
"""

import enum
import itertools
import struct
from collections.abc import Iterator
from hashlib import blake2b
from io import BytesIO
from typing import Final, NamedTuple
from zlib import crc32

from replicas.paxos.values import Ballot, Entry
from replicas.storage.files import SECTOR

# --- Batches

STAMP_BYTES: Final = 8
PAYLOAD_BYTES: Final = SECTOR - STAMP_BYTES
"""The bytes that a sector holds besides its stamp."""

CHAIN_BYTES: Final = 16
CHAIN_START: Final = bytes(CHAIN_BYTES)

OWNER_BYTES: Final = 8
NO_OWNER: Final = bytes(OWNER_BYTES)

_STAMP: Final = struct.Struct(">Q")
_STAMPED_SECTOR: Final = struct.Struct(f"{STAMP_BYTES}s{PAYLOAD_BYTES}s")
_STAMP_PREFIX: Final = 0xD7EB << 48
"""The upper 16 bits of every stamp, so that no written sector is all zeros. The lower 48 hold the batch's number."""
_NUMBER_MAX: Final = (1 << 48) - 1

_MAGIC: Final = b"dtB1"
_FIELDS: Final = struct.Struct(f">4sQQQIIQQQQQ{CHAIN_BYTES}s")
"""The magic, and the fields of `Header` up to `previous`. The chain and a CRC32 complete a header."""
_CRC: Final = struct.Struct(">I")
HEADER_BYTES: Final = _FIELDS.size + CHAIN_BYTES + _CRC.size

BATCH_BYTES_MAX: Final = 1 << 30
"""No batch is larger: a length above this is damage, and must not cause an allocation."""

_ZEROS: Final = bytes(SECTOR)
_MANY_ZEROS: Final = bytes(128 * SECTOR)
"""Lets `written_sectors` skip a long blank stretch with one comparison."""


class Header(NamedTuple):
    """The description of a batch, which is stored at both of its ends."""

    number: int
    mark: int
    """The number of the last batch that was durable when this one was written."""
    segment: int
    """The index of the segment that the batch was written to."""
    sectors: int
    length: int
    """The size of the records, in bytes."""
    promised: Ballot
    """The highest promised ballot up to the end of this batch."""
    chosen: int
    """The highest slot that was known to be chosen."""
    first: int
    """`first` and `last` bound the slots that the batch writes. Both are 0 if it writes none."""
    last: int
    previous: bytes
    """The `chain` of the preceding batch."""
    chain: bytes


class Batch(NamedTuple):
    """A batch as it was read: its header, and its encoded records."""

    header: Header
    body: bytes
    owner: bytes = NO_OWNER


class Outcome(enum.Enum):
    """The reasons why a batch cannot be read. The module's docstring explains them."""

    TORN = enum.auto()
    DOUBTFUL = enum.auto()
    ROT = enum.auto()


def owner_of(incarnation: bytes) -> bytes:
    """The owner that the batches of that directory name."""
    return blake2b(incarnation, digest_size=OWNER_BYTES).digest()


def sectors_for(body_length: int) -> int:
    """Returns how many sectors a batch fills whose records have `body_length` bytes."""
    return (2 * HEADER_BYTES + body_length + PAYLOAD_BYTES - 1) // PAYLOAD_BYTES


def encode(
    body: bytes,
    sectors: int,
    *,
    number: int,
    segment: int,
    promised: Ballot,
    chosen: int,
    first: int,
    last: int,
    previous: bytes,
    owner: bytes = NO_OWNER,
) -> tuple[bytes, bytes]:
    """Returns the bytes to write for a batch, and the batch's chain hash.

    `sectors` must be `sectors_for(len(body))`. The other arguments but `owner` are the fields of `Header`.
    """
    length = len(body)
    assert length <= BATCH_BYTES_MAX
    assert number <= _NUMBER_MAX
    # The mark is `number - 1`, since one batch is written at a time.
    fields = _FIELDS.pack(
        _MAGIC, number, number - 1, segment, sectors, length, *promised, chosen, first, last, previous
    )
    spare = sectors * PAYLOAD_BYTES - 2 * HEADER_BYTES - length
    padding = owner.rjust(spare, b"\0") if spare >= OWNER_BYTES else bytes(spare)
    chain = _chain(fields, body, padding)
    head = fields + chain
    head += _CRC.pack(crc32(head))
    stream = b"".join([head, body, padding, head])
    stamp = _STAMP.pack(_STAMP_PREFIX | number)
    if sectors == 1:
        return stamp + stream, chain
    parts = list(
        map(BytesIO(stream).read, itertools.repeat(PAYLOAD_BYTES, sectors))
    )  # no bytecode runs for each sector
    del stream  # a batch may have many megabytes, so each copy goes as soon as the next is made
    return stamp.join([b"", *parts]), chain  # the empty part puts a stamp before the first sector too


def read(data: bytes, position: int) -> Batch | None:
    """The undamaged batch that begins at `position`, if there is one. The caller checks its place in the log."""
    header = header_at(data, position)
    if header is None:
        return None
    end = position + header.sectors * SECTOR
    if end > len(data):
        return None
    stamp = _STAMP.pack(_STAMP_PREFIX | header.number)
    stamps, parts = zip(*_STAMPED_SECTOR.iter_unpack(data[position:end]), strict=True)
    if stamps.count(stamp) != header.sectors:
        return None
    stream = b"".join(parts)
    if stream[:HEADER_BYTES] != stream[-HEADER_BYTES:]:
        return None
    body = stream[HEADER_BYTES : HEADER_BYTES + header.length]
    padding = stream[HEADER_BYTES + header.length : -HEADER_BYTES]
    if _chain(stream[: _FIELDS.size], body, padding) != header.chain:
        return None
    return Batch(header, body, padding[-OWNER_BYTES:] if len(padding) >= OWNER_BYTES else NO_OWNER)


def header_at(data: bytes, position: int) -> Header | None:
    """The header in the sector at `position`, as a batch's first sector holds it."""
    return _parse(data[position + STAMP_BYTES : position + STAMP_BYTES + HEADER_BYTES])


def trailer_at(data: bytes, position: int) -> Header | None:
    """The header in the sector at `position`, as a batch's last sector holds it."""
    return _parse(data[position + SECTOR - HEADER_BYTES : position + SECTOR])


def is_blank(data: bytes, position: int) -> bool:
    """Whether the sector at `position` was never written."""
    return data[position : position + SECTOR] == _ZEROS


def written_sectors(data: bytes, begin: int = 0) -> list[int]:
    """The positions of the sectors that are not blank, from `begin` on. Most of a log's last file is blank."""
    positions: list[int] = []
    for start in range(begin, len(data), len(_MANY_ZEROS)):
        if not data.startswith(_MANY_ZEROS, start):
            sectors = range(start, min(start + len(_MANY_ZEROS), len(data)), SECTOR)
            positions += [at for at in sectors if not is_blank(data, at)]
    return positions


def stamp_at(data: bytes, position: int) -> int:
    """The batch's number that the sector at `position` is stamped with; 0 if that is no stamp.

    User data is never written to these bytes, so it cannot imitate a stamp.
    """
    (stamp,) = _STAMP.unpack_from(data, position)
    number: int = stamp & _NUMBER_MAX
    if stamp - number != _STAMP_PREFIX:
        return 0
    return number


def classify(data: bytes, position: int, number: int) -> tuple[Outcome, Header | None]:
    """Classifies batch `number`, which should begin at `position` and cannot be read.

    Returns the outcome, and the batch's header if a copy is intact. The caller checks that no later batch exists.
    """
    header = _surviving_header(data, position, number)
    if header is not None:
        end = position + header.sectors * SECTOR
        torn = any(is_blank(data, at) for at in range(position, end, SECTOR))
        if torn:
            return Outcome.TORN, header
        return Outcome.DOUBTFUL, header
    # Both headers are unreadable. A blank first sector still proves that the write was interrupted. Otherwise the batch
    # may have been acknowledged, and the ballot that it promised is lost.
    if is_blank(data, position):
        return Outcome.TORN, None
    return Outcome.ROT, None


def salvage(data: bytes, position: int, header: Header) -> bytes:
    """The body of a batch that is damaged, up to the first sector that is not its own.

    A record's checksum does not cover its position, and another batch's sector may hold an older value of a slot.
    """
    starts = range(position, position + header.sectors * SECTOR, SECTOR)
    own = itertools.takewhile(lambda at: stamp_at(data, at) == header.number, starts)
    stream = b"".join([data[at + STAMP_BYTES : at + SECTOR] for at in own])
    return stream[HEADER_BYTES : HEADER_BYTES + header.length]


def _surviving_header(data: bytes, position: int, number: int) -> Header | None:
    """Returns an intact copy of the header of the batch at `position`, from its first or its last sector."""
    header = header_at(data, position)
    if header is not None and header.number == number and position + header.sectors * SECTOR <= len(data):
        return header
    # Backwards: user data may imitate a header, but the real trailer is the last thing that was written.
    for at in range(len(data) - SECTOR, position - 1, -SECTOR):
        header = trailer_at(data, at)
        if header is not None and header.number == number and at + SECTOR - header.sectors * SECTOR == position:
            return header
    return None


def _parse(raw: bytes) -> Header | None:
    """Decodes a header. Returns None if it is damaged or inconsistent."""
    if len(raw) != HEADER_BYTES or not raw.startswith(_MAGIC):
        return None
    (crc,) = _CRC.unpack_from(raw, HEADER_BYTES - _CRC.size)
    if crc32(raw[: -_CRC.size]) != crc:
        return None
    _, number, mark, segment, sectors, length, *ballot, chosen, first, last, previous = _FIELDS.unpack_from(raw)
    if mark != number - 1 or length > BATCH_BYTES_MAX or sectors != sectors_for(length):
        return None
    chain = raw[_FIELDS.size : _FIELDS.size + CHAIN_BYTES]
    promised = Ballot(*ballot)
    return Header(number, mark, segment, sectors, length, promised, chosen, first, last, previous, chain)


def _chain(fields: bytes, body: bytes, padding: bytes) -> bytes:
    """Returns a batch's chain hash. `fields` includes the hash of the batch before."""
    chain = blake2b(fields, digest_size=CHAIN_BYTES)
    chain.update(body)
    chain.update(padding)
    return chain.digest()


# --- Records

_HEAD: Final = struct.Struct(">IBBQQQ")
_RECORD_CRC: Final = struct.Struct(">I")
_LAST: Final = struct.Struct(">Q")
HEAD_BYTES: Final = _HEAD.size + _RECORD_CRC.size
_TYPE_OFFSET: Final = 4
"""The offset of a record's type, which follows its length."""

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
    return head + _RECORD_CRC.pack(crc32(value, crc32(head))) + value


def encode_doubtful(record: Doubtful) -> bytes:
    """Encodes a range of doubtful slots: the first as the record's slot, and the last as its value."""
    head = _HEAD.pack(_LAST.size, _DOUBTFUL, 0, record.first, 0, 0)  # the kind and the ballot are unused
    value = _LAST.pack(record.last)
    return head + _RECORD_CRC.pack(crc32(value, crc32(head))) + value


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
        (crc,) = _RECORD_CRC.unpack_from(body, start - _RECORD_CRC.size)
        if crc32(value, crc32(body[position : start - _RECORD_CRC.size])) != crc:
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

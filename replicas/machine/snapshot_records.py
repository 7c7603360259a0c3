# SPDX-License-Identifier: Apache-2.0
"""The format of a snapshot.

A snapshot is a sequence of records, each a length and a msgpack array that begins with its type. A record belongs to
the last session or object before it, and holds nothing longer than one answer, one queue item or one run of small ones.
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from replicas.objects.base import RefusalValue

FORMAT: Final = 1
"""Increase this when a record's meaning changes. Snapshots of another format are refused."""

_LENGTH_BYTES: Final = 4

NO_OBJECT: Final = 0
"""Stands for no object. The number of a real object is at least 1."""

_VALUE_WEIGHT: Final = 20
"""Packing one value of a row takes as long as this many bytes; a large object has many small values."""

_ROW_WEIGHT: Final = 4 * _VALUE_WEIGHT
"""The fixed cost of packing a row, in the same unit."""


class RecordType(IntEnum):
    """The types of records, each with the fields that follow it. Objects are referred to by their numbers."""

    # Global records.
    STATE = 0  # `StateRecord`
    ROSTER = 12  # `Roster.dump`
    REVOKED = 27  # the id of a grant
    SKIPPED_FENCES = 28  # the first of them, and the one after the last
    CLOCK = 13  # the time that users' classes have seen
    TIME = 17  # `GroupClock.dump`
    CLASS = 14  # one definition of `Catalogue.dump`
    MOVED = 15  # namespace, name, new namespace
    INHERITED = 16  # the last object that release 0.1.0 made
    OWNER = 1  # key, count of sessions, epoch, *programs
    FINISHED = 19  # key of an owner, time
    LOSS = 20  # (process, namespace, name), (object, reason)

    # A session, and the records that follow it.
    SESSION = 2  # the fields of `Session` up to `handle_top`
    CALL_SLOT = 3  # index, call number, (status, value) or None, subject, operation
    WAIT = 4  # call slot, call number, object, operation, thread, payload
    HANDLE = 5  # handle, object, refusal or None, and the (position, value) of each argument in `GivenArguments`
    HOLDING = 6  # object
    USES = 7  # namespace
    PROCESS = 21  # key, is_outlived
    JOINED = 22  # key of an owner
    BEGAN = 24  # the time when the process began
    STOPPED = 31  # the token of a block, and why it was stopped

    # An object, and the records that follow it.
    OBJECT = 8  # `ObjectRecord`, and then run, *keepers unless only its namespace owns it
    QUEUED = 9  # index of the wait queue, session, call slot
    ROW = 10  # one of `Replicated.dump_rows`
    ALARM = 18  # object, time
    TEMPORARY = 23

    END = 11


class StateRecord(NamedTuple):
    """The fields of the first record."""

    format: int
    applied: int
    fence: int
    objects_made: int
    round: int
    replica: int
    configuration_epoch: int
    settings: bytes
    digest: bytes


class ObjectRecord(NamedTuple):
    """The fields that every object's first record has."""

    number: int
    namespace: str
    name: str
    kind: str
    arguments: tuple[object, ...]
    lifetime: int
    attached: int
    fault: RefusalValue | None
    state: tuple[object, ...]
    """The result of `Replicated.dump`."""


def weight(record: tuple[object, ...], body: bytes) -> int:
    """Returns the work of packing a record, in bytes, for the budget of a slice. `body` is the packed record."""
    if record[0] is RecordType.ROW:
        _, row = record
        if type(row) is tuple:
            return len(body) + _ROW_WEIGHT + _VALUE_WEIGHT * len(row)
    return len(body)


def length_prefix(body: bytes) -> bytes:
    """Returns the bytes that precede a packed record."""
    return len(body).to_bytes(_LENGTH_BYTES, "big")


def split_records(chunks: Iterable[bytes | bytearray]) -> Iterator[bytes]:
    """Yields each packed record, without its length."""
    pending = bytearray()
    for chunk in chunks:
        pending += chunk
        at = 0
        while len(pending) - at >= _LENGTH_BYTES:
            end = at + _LENGTH_BYTES + int.from_bytes(pending[at : at + _LENGTH_BYTES], "big")
            if len(pending) < end:
                break
            yield bytes(pending[at + _LENGTH_BYTES : end])
            at = end
        del pending[:at]
    if pending:
        raise ProtocolError("the snapshot is cut short")

# SPDX-License-Identifier: Apache-2.0
"""The *shared call log*: a file in which clients of the embedded group call one busy queue without round trips.

The replica writes a `Start`, which has the queue's counts, a copy of its first items, and the *members*: the handles
that may use the file. A member makes a put, a get or a `task_done` by appending one *record* with `O_APPEND`. The
kernel thus orders the calls of all processes, without a lock. The member then replays the file up to its own record,
which gives it the result. All members and the replica run the same `Replay`, so they agree.

Suppose that two workers see one item, and both append a get. Every replay gives the item to the first record. The
second record does not *count*: it has no effect, and its worker makes an ordinary call instead.

Four rules make this safe:

1. A record only takes the place of a call. Between two calls a client holds no item and owes no message.
2. Anything else that concerns the queue first *closes* the file. The replica extends it with zeros to `FILE_BYTES`,
   so that no later record counts, and logs the net effect of its records as one entry.
3. The file stays until that entry is written, so the successor of a killed replica can log it. A record that a kill or
   a full disk has torn ends the file for everybody.
4. No record overtakes a call that waits in the group.

The client's side is in `transport/call_log.py`, and the replica's in `replicas/replica/clients/call_logs.py`.
"""

import struct
import zlib
from collections.abc import Callable
from typing import Final, NamedTuple

import msgpack

from dthreading.wire.codec import pack
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX, cut, sizes_of

type Read = Callable[[int, int], bytes]
"""Reads from a file. It takes the most bytes to read, and the offset."""

OPERATIONS: Final = frozenset({"put", "offer", "get", "task_done", "qsize", "state", "join"})
"""The operations that a member can make in the file. The last three need no record."""

FILE_BYTES: Final = 1024 * 1024
"""The size at which the file ends.

Each member keeps the file's items in memory, and the replica must replay them in one go.
"""

RECORD_ITEM_BYTES_MAX: Final = 40 * 1024
"""The largest item in a record. Every member reads every record, so a larger item gains little."""

MEMBERS_MAX: Final = 128
"""The most members of a file. Each of them replays the records of all others."""

# The kinds of records.
PUT: Final = 1
GET: Final = 2
DONE: Final = 3

HEAD: Final = struct.Struct("<HHHH")
"""A record's kind, its member, the size of its body, and `MARK`. The body follows, and then the same head again.

The body of a put is its item. That of a `task_done` is the token of a thread in `Start.unacknowledged`, or empty.
"""

MARK: Final = 0xA5A5
"""Ends each head. Its high byte is above that of every other field.

So neither zeros nor another record can complete a torn record.
"""

_unpack_head: Final = HEAD.unpack_from
_HEAD_BYTES: Final = HEAD.size
_HEADS_BYTES: Final = 2 * HEAD.size
_READ_BYTES: Final = 96 * 1024  # more than any record, and less than the size from which malloc maps new pages
_LENGTH_BYTES: Final = 4
_NONCE_BYTES: Final = 4


def file_name(namespace: str, name: str) -> str:
    """Returns the name of a queue's file. Of two queues with the same file name, only one has a file at a time."""
    return f"{zlib.crc32(pack((namespace, name))):08x}"


def member_key(session: int, nonce: bytes, handle: int) -> tuple[int, bytes, int]:
    """Identifies a member. The part of the session's nonce tells it from a session of another group."""
    return session, nonce[:_NONCE_BYTES], handle


class Start(NamedTuple):
    """The beginning of the file, which describes the queue as it was when the file was opened."""

    queue: int
    """The queue's number."""
    slot: int
    """The last applied slot, which tells this file from the queue's other files."""
    stamp: tuple[int, ...]
    """Identifies the queue's state, so that the file's entry counts only once."""
    members: tuple[tuple[int, bytes, int], ...]
    """The `member_key` of each member."""
    tasks: tuple[int, ...]
    """For each member, how many unfinished items its session has."""
    unacknowledged: tuple[int, ...]
    """The threads that were sent an item and have not acknowledged it. Their `task_done` does that."""
    sizes: bytes
    bodies: bytes
    """The first items, as a batch. They stay in the queue, so nothing ever has to be given back."""
    size: int
    maxsize: int
    unfinished: int
    has_getters: bool
    has_putters: bool
    has_joiners: bool
    """Whether joins have to be made in the group, because some wait there or have lost tasks to report."""

    def encode(self) -> bytes:
        """Returns the first bytes of the file."""
        packed = pack(tuple(self))
        return len(packed).to_bytes(_LENGTH_BYTES) + packed


class Replay:
    """The queue after the records that have been read so far.

    Raises:
        ValueError: the file's start is damaged, as it may be after a power cut.

    """

    def __init__(self, read: Read) -> None:
        self._read = read
        length = min(int.from_bytes(read(_LENGTH_BYTES, 0)), FILE_BYTES)
        packed = read(length, _LENGTH_BYTES)
        try:
            self.start = start = Start(*msgpack.unpackb(packed, use_list=False))
        except TypeError as error:
            raise ValueError("the file has no start") from error
        self.position = _LENGTH_BYTES + length
        """The offset of the next record."""
        self._last = packed[-_HEAD_BYTES:]
        """The bytes before `position`. They are read again, in case the program has reused the file's descriptor."""
        self.is_closed = False
        self.items = cut(start.bodies, sizes_of(start.sizes))
        """The first items, followed by all that were put."""
        self.putters: list[int] = []
        """The session of each put."""
        self.taken = 0
        self.size = start.size
        self.unfinished = start.unfinished
        self._sessions = [session for session, _, _ in start.members]
        self._tasks = dict(zip(self._sessions, start.tasks, strict=True))
        self.gets = dict.fromkeys(self._sessions, 0)
        """How many items each session has taken."""
        self.done: dict[tuple[int, int], int] = {}
        """How many tasks were ended, by session and by the thread in the record, or 0."""
        self.gets_max = len(self.items) if len(self.items) < start.size else FILE_BYTES
        """How many gets may count. Behind the first items there may be others, which only the group has."""
        self.size_max = start.size + BATCH_ITEMS_MAX
        """Puts count below this size, so that the entry adds at most one batch."""
        if start.maxsize > 0:
            self.size_max = min(self.size_max, start.maxsize)
        if start.has_getters:
            self.gets_max = 0
        if start.has_putters:
            self.size_max = 0

    def catch_up(self, member: int = -1, end: int = FILE_BYTES) -> bytes | bool | None:
        """Replays the new records, up to the offset `end`.

        Returns the outcome of that member's last new record: the item of a get, or else whether the record counts.
        Returns None if there is no such record.
        """
        outcome = None
        while not self.is_closed:
            data = self._read(_READ_BYTES, self.position - _HEAD_BYTES)
            if data == self._last:
                break
            self.is_closed = True  # it stays so if an interrupt comes halfway through a record
            if data.startswith(self._last):
                outcome = self._replay(data, member, end, outcome)
            if len(data) < _READ_BYTES or self.position >= end:
                break
        return outcome

    def _replay(self, data: bytes, own: int, end: int, outcome: bytes | bool | None) -> bytes | bool | None:
        """Replays the complete records in `data`, which begins with `_last`, and then sets `is_closed`.

        Returns the outcome of the last record of the member `own`, or `outcome` if there is none. Every process runs
        this loop for every call of the queue, so it calls no other method.
        """
        result: bytes | bool
        offset = self.position - _HEAD_BYTES
        data = data[: end - offset]
        at, last_at, is_ended = _HEAD_BYTES, len(data) - _HEADS_BYTES, False
        while at <= last_at:
            kind, member, size, mark = _unpack_head(data, at)
            body_at = at + _HEAD_BYTES
            tail_at = body_at + size
            if mark != MARK or member >= len(self._sessions):
                is_ended = True
                break
            if not data.startswith(data[at:body_at], tail_at):
                # The record is torn, unless its writer is still at work, and there is room for the rest.
                is_ended = not len(data) < tail_at + _HEAD_BYTES <= FILE_BYTES - offset
                break
            session = self._sessions[member]
            if kind == PUT:
                if result := self.size < self.size_max:
                    self.items.append(data[body_at:tail_at])
                    self.putters.append(session)
                    self.size += 1
                    self.unfinished += 1
            elif kind == GET:
                if result := self.size > 0 and self.taken < self.gets_max:
                    result = self.items[self.taken]
                    self.taken += 1
                    self.size -= 1
                    self.gets[session] += 1
                    self._tasks[session] += 1
            # Only the group can answer the calls that wait for the last task.
            elif result := self._tasks[session] > 0 and self.unfinished > self.start.has_joiners:
                key = session, size and int.from_bytes(data[body_at:tail_at])
                self.done[key] = self.done.get(key, 0) + 1
                self._tasks[session] -= 1
                self.unfinished -= 1
            if member == own:
                outcome = result
            at = tail_at + _HEAD_BYTES
        self.position = offset + at
        self._last = data[at - _HEAD_BYTES : at]
        self.is_closed = is_ended or self.position > FILE_BYTES - _HEADS_BYTES
        return outcome

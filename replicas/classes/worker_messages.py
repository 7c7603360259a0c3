# SPDX-License-Identifier: Apache-2.0
"""The messages between a leader and its workers, some of which go into the log.

A leader sends `(tag, run, now_ms, about)`. A run is one object in one worker, from its `LOAD` to its `DROP`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Any, Final, NamedTuple, TypeAlias

import msgpack

from dthreading.wire.codec import pack_state

__all__ = [
    "AT",
    "BOARD",
    "LEFT",
    "MAKING",
    "READ_BYTES",
    "CallOutcome",
    "Change",
    "Done",
    "Key",
    "Stored",
    "Tag",
    "WorkerFailed",
    "frame",
    "frames",
    "leaver_of",
    "pack",
    "unpack",
]  # fmt: skip

Key: TypeAlias = tuple[int, int, int]
"""Names a call: session, call slot, number. Session 0 marks work that has no caller."""

MAKING: Final[Key] = (0, 0, 0)
"""The key while the class is loaded and the instance is made, restored or upgraded."""
AT: Final[Key] = (0, 1, 0)
"""The key of an `@at` method."""
LEFT: Final = (0, 2)
"""Followed by a session, the key of a `@left` method."""

BOARD: Final = struct.Struct("=5Q")
"""What a worker is running, in memory that it shares with its replica: a serial, the run, the key. After a crash this
tells the replica which call was at fault.
"""

READ_BYTES: Final = 64 * 1024
"""The capacity of a pipe. With a much larger buffer each read would map memory."""


class Tag(IntEnum):
    """The kinds of a leader's messages, each with its payload. Some also occur in journals (see `legacy_objects`)."""

    TIME = 0
    """Milliseconds since 1970: in a journal alone."""
    LOAD = 1
    """The fields of `Stored`."""
    DROP = 2
    CALL = 3
    """Key, method, arguments, whether it may wait, whether it is a read. Also in a journal."""
    GONE = 4
    """The key of a call that no longer waits. Also in a journal."""
    LEFT = 5
    """A session that has ended. Also in a journal."""
    RING = 6
    """Evaluate the guards again. The payload: whether to run the `@at` methods that are due."""
    CLASS = 7
    """Version and program: in a journal alone, as the next two."""
    RESET = 8
    WAITING = 9
    """Key, method and arguments of a call that was waiting before the journal began."""


class CallOutcome(IntEnum):
    """What became of a call. A step is `(one of these, key, value)`."""

    ANSWERED = 0
    REFUSED = 1
    """The value is (code, message, *details), as `dthreading.errors` has them."""
    WAITS = 2
    """Its guard does not hold."""
    SENT_ON = 3
    """The method has run, and its caller waits at another one: (method, arguments)."""
    UNCALLED = 4
    """An `@at` or `@left` method has run."""


class Stored(NamedTuple):
    """An object as the log has it, with its class."""

    name: str
    program: bytes
    version: int
    made_of: bytes
    written_by: tuple[int, str]
    """Version and digest of the class that wrote the state."""
    image: bytes
    tables: dict[int, dict[int, bytes]]
    rows: Any
    journal: Any
    """This and `rows` are what machine version 2 has left; see `legacy_objects`."""
    waiting: Any
    """(key, payload) of those who wait, in order."""
    rate: tuple[float, ...] = ()
    """For a rate limiter whose limit was changed, the limit in force."""


class Change(NamedTuple):
    """How a state differs from the one before."""

    written_by: tuple[int, str]
    is_as_made: bool
    """Whether the state equals that of a new object. Below machine version 4 it counts only if all earlier changes
    have said so, too.
    """
    hunks: Any
    """(start, end, bytes), in order: replacements in the image."""
    tables: dict[int, dict[int, bytes | None] | None]
    """Entries by table and number; None: it is gone."""


class Done(NamedTuple):
    """A worker has run some of what it was given for one object."""

    run: int
    steps: Any
    change: bytes
    """A packed `Change`; empty: there is none."""
    seen: Any
    """(key, answer) of reads that have changed nothing. They are not logged."""
    now_ms: int
    due_ms: int | None
    """When an `@at` method is due."""
    asks_again: bool
    """Whether a caller waits at a guard that may become true without a change, by the time for instance."""
    listens: bool
    """Whether the class has a `@left` method."""
    last_error: str
    """The last error that had no caller to report it to."""


class WorkerFailed(NamedTuple):
    """A worker has become unusable."""

    run: int
    """The run that was at fault; 0: none."""
    key: Key
    code: str
    why: str


pack: Final = pack_state
"""Any of these as bytes."""


def leaver_of(key: Key) -> int | None:
    """The session that has ended, if this is the key of a `@left` method."""
    session, call_slot, number = key
    return number if (session, call_slot) == LEFT else None


def unpack(data: bytes | bytearray) -> Any:
    """The inverse, however large they are."""
    return msgpack.unpackb(data, use_list=False, strict_map_key=False, unicode_errors="surrogatepass", ext_hook=_int)


def frame(message: Any) -> bytes:
    """The message with its length prefix."""
    body = pack(message)
    return len(body).to_bytes(8, "big") + body


def frames(held: bytearray) -> Iterator[Any]:
    """Removes the complete messages from the buffer, and yields them."""
    while len(held) >= 8 and len(held) >= (end := 8 + int.from_bytes(held[:8], "big")):
        yield unpack(held[8:end])
        del held[:end]


def _int(_: int, data: bytes) -> int:
    return int.from_bytes(data, "big", signed=True)

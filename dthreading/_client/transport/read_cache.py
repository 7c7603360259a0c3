# SPDX-License-Identifier: Apache-2.0
"""Reuses the answer to a read while the embedded replica has counted no change of its object.

A loop such as `while not stop.is_set()` would otherwise make a round trip in each iteration. The replica keeps a
*count* of each object's changes in a file that its clients map (see `wire.shared_memory`), and an answer is valid for
as long as that count stays the same.

A caller first tries `find`. If that has no answer, it calls `expect`, asks the group, and passes the answer to `store`.
If `plan_read_ahead` then returns arguments, it calls the operation `entries_after` with them, and passes that answer to
`store_entries`. Answers are stored with their values still encoded, so callers share nothing that they could change.

The count has to be read before the call is sent. Suppose that it were read afterwards, and that another process changed
the object in between. The old answer would be stored under the new count, and reused until the next change.

A reused answer is the one that the group would give, since all of these hold:

- The object's count is what it was before the read was sent. The replica counts a change before it applies it.
- The replica was alive within `CHECK_S`, so no successor has changed anything, and the session was not in doubt.
- The group has applied all *unwaited* calls, whose callers went on without the answer. A read must see their effects.
"""

from typing import Final
lazy from collections.abc import Callable

from dthreading._client.process import deadlines, pending_writes
from dthreading._client.process.deadlines import current_limit
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import Answer
from dthreading._client.session.lease import State
from dthreading._system.files import map_file
from dthreading._system.os_calls import perf_counter, sleep
from dthreading.wire.kinds.containers import READ_AHEAD_ENTRIES_MAX
from dthreading.wire.shared_memory import (
    CHECK_S,
    COUNTED_KINDS,
    COUNTS_FILE_BYTES,
    REUSABLE_READS,
    TOKEN_INDEX,
    index_of,
)
lazy from dthreading._client.session.calls import Target
lazy from dthreading._client.session.core import ClientSession
lazy from dthreading._client.transport.link import Link

MISSES: Final = 32
"""Reading this many small entries costs about two round trips, so a program that uses none of them loses little."""


class ReadAhead:
    """Decides when a lookup in a mapping also reads the following entries, as `for key in d: d[key]` will need them.

    It covers the lookups in one mapping while its count of changes is `count`.

    After `MISSES` lookups of an unchanged mapping have taken a round trip, as many entries are read ahead. The last of
    them is not cached. If the program looks that one up, it is following the mapping's order, and twice as many are
    read.

    This affects only speed: `ReadCache` decides whether an entry may be used. So races between threads are harmless.
    """

    __slots__ = ("_entries", "_last_key", "_misses", "count")

    def __init__(self, count: int) -> None:
        self.count = count
        self._misses = 0
        self._entries = 0
        self._last_key: bytes | None = None

    def note_miss(self, key: bytes) -> int:
        """Records a lookup that took a round trip, and returns how many entries to read after it."""
        self._misses += 1
        if key == self._last_key:
            return min(2 * self._entries, READ_AHEAD_ENTRIES_MAX)
        if self._misses == MISSES:  # only an answer resets it, so a replica that refuses is not asked again
            return MISSES
        return 0

    def note_answer(self, keys: list[bytes]) -> None:
        """Records the keys that were read ahead."""
        self._misses = 0
        self._entries = len(keys)
        self._last_key = keys[-1] if len(keys) > 2 else None


READ_CACHE_BYTES_MAX: Final = 16 * 1024 * 1024
"""The most memory for a process's answers: enough for some 25,000 small entries. A full cache is emptied."""

ANSWER_BYTES: Final = 600
"""The memory that an answer takes besides its keys and values."""

GIVE_WAY_EVERY_S: Final = 0.005
"""How often a loop of reads lets other threads run, as the interpreter does. Under gevent nothing else would."""

type _Read = tuple[int | None, str, tuple[object, ...]]
"""The attachment id, the operation and its arguments."""

type _Entry = tuple[int, int, Answer]
"""A cached answer: (index of its object's count, count before the read, answer)."""

type _Expected = tuple[_Read, int, int, object]
"""The state that `expect` saw before a read: (read, index of its count, count, marker of the last unwaited call).

The records here are plain tuples, since every read builds them.
"""


class ReadCache:
    """Caches the answers to reads that came over one connection.

    Args:
        counts: the change counts of the connected replica.
        link: the connection.
        session: the session on that connection.
        clock: the clock of the session's lease.
        is_behind: tells whether the service thread has calls that it has not begun yet.

    """

    def __init__(
        self,
        counts: memoryview,
        link: Link,
        session: ClientSession,
        clock: Callable[[], float],
        is_behind: Callable[[], bool],
    ) -> None:
        self._counts = counts
        self._link = link
        self._session = session
        self._clock = clock
        self._is_behind = is_behind
        self._answers: dict[_Read, _Entry] = {}
        self._bytes = 0
        """The estimated memory of `_answers`."""
        self._read_aheads: dict[int, ReadAhead] = {}
        """The `ReadAhead` of each mapping. They are stored by the index of their count, which bounds their number."""
        self._check_at = 0.0
        """When the connection has to be checked again."""
        self._give_way_at = 0.0
        """When to let other threads run again."""
        # Markers of the latest unwaited call, and of the latest one that is known to be applied. They are identical
        # when none is outstanding. Unlike incrementing a counter, storing a new object needs no lock.
        # They differ at first, since calls from before this cache may be in flight.
        self._unwaited = object()
        self._applied = object()

    def find(self, target: Target, operation: str, arguments: tuple[object, ...]) -> Answer | None:
        """Returns the answer to that read, or None if the group has to be asked."""
        entry = self._answers.get((self._session.attachment_ids.get(target), operation, arguments))
        if entry is None:
            return None
        if self._applied is not self._unwaited and not self._check_applied():
            return None  # checked before the count is read, since an unwaited call may change the count
        if current_limit() is not None and deadlines.has_passed():
            return None  # the call raises
        index, count, answer = entry
        if self._counts[index] != count or self._link.broken is not None:
            return None
        if perf_counter() >= self._check_at and not self._check_connection():
            return None
        return answer

    def expect(self, target: Target, operation: str, arguments: tuple[object, ...]) -> _Expected | None:
        """Records the state before a read is sent, to be passed to `store`. None means that the read is not cached."""
        attachment_id = self._session.attachment_ids.get(target)
        if attachment_id is None or operation not in REUSABLE_READS or target.kind not in COUNTED_KINDS:
            return None
        unwaited = self._unwaited
        if unwaited is not self._applied and self._is_behind():
            return None  # the read may overtake an unwaited call
        index = index_of(target.name)
        return (attachment_id, operation, arguments), index, self._counts[index], unwaited

    def store(self, expected: _Expected | None, answer: Answer) -> None:
        """Stores the answer to a read, unless it is outdated already."""
        if expected is None or answer.session != self._session.id:
            return
        read, index, count, unwaited = expected
        self._applied = unwaited  # the read was ordered behind that call
        if self._counts[index] != count:
            return
        _, _, arguments = read
        size = ANSWER_BYTES + _bytes_in(arguments) + _bytes_in(answer.value)
        if size > READ_CACHE_BYTES_MAX:
            return
        self._bytes += size  # a replaced answer is not subtracted, which only empties the cache sooner
        if self._bytes > READ_CACHE_BYTES_MAX:
            self._answers = {}
            self._bytes = size
        self._answers[read] = index, count, answer

    def finds_set(self, event: Target) -> bool:
        """Returns whether the event is known to be set, so that a `wait` needs no call.

        If so, it also sends the pending writes of nested values, as the call would have.
        """
        answer = self.find(event, "is_set", ())
        if answer is None or answer.value is not True:
            return False
        if pending_writes.sources:  # as the call would have
            pending_writes.write(event.group)
        return True

    def store_wait(self, expected: _Expected | None, answer: Answer) -> None:
        """Stores the answer to an event's `wait` as that of `is_set`, for which `expect` was called.

        If the wait has parked, the event has changed meanwhile, and `store` drops the answer.
        """
        if answer.value is True:
            self.store(expected, answer)

    def plan_read_ahead(self, expected: _Expected | None) -> tuple[bytes, int] | None:
        """Returns the arguments of `entries_after`, if that should follow the read that was just made."""
        match expected:
            case (_, "entry", (bytes(key), True)), index, count, _:
                read_ahead = self._read_aheads.get(index)
                if read_ahead is None or read_ahead.count != count:
                    read_ahead = self._read_aheads[index] = ReadAhead(count)
                if entries := read_ahead.note_miss(key):
                    return key, entries
        return None

    def store_entries(self, expected: _Expected | None, answer: Answer) -> None:
        """Stores entries that were read ahead as the answers to their lookups, unless they are outdated already."""
        assert expected is not None
        (attachment_id, operation, _), index, count, unwaited = expected
        keys = [key for key, _, _, _ in answer.value]
        self._read_aheads[index].note_answer(keys)
        for key, row in zip(keys[:-1], answer.value, strict=False):
            lookup = attachment_id, operation, (key, True)
            self.store((lookup, index, count, unwaited), Answer(row, answer.session))

    def note_unwaited(self) -> None:
        """Suspends the reuse of answers until an unwaited call or an undo, which was just queued, is applied."""
        self._unwaited = object()

    def _check_applied(self) -> bool:
        """Returns whether no call is in flight, and if so records that all unwaited calls are applied."""
        unwaited = self._unwaited  # read first: a call that is noted during the check must not count as applied
        if self._is_behind() or self._session.count_in_use():
            return False
        self._applied = unwaited
        return True

    def _check_connection(self) -> bool:
        """Returns whether the replica is alive and the session is safe. Now and then it also lets other threads run.

        It checks the socket itself, since the service thread may not have run for a long time.
        """
        if perf_counter() >= self._give_way_at:
            sleep(0)
            self._give_way_at = perf_counter() + GIVE_WAY_EVERY_S
        now = perf_counter()
        if self._session.state is not State.CONNECTED or not self._session.runs(self._clock()):
            return False
        if not self._link.is_open_and_drained():
            return False
        self._check_at = now + CHECK_S
        return True


def map_counts(path: bytes, token: int) -> memoryview | None:
    """Maps the file of counts that a replica has offered, which must contain `token`.

    Returns None if `path` cannot be mapped or is another file, as when this process runs in another container.
    """
    try:
        counts = map_file(path, COUNTS_FILE_BYTES).cast("Q")  # unsigned 64-bit integers
    except Exception as error:  # noqa: BLE001 - a fake file system or an audit hook may raise anything
        logger.debug("every read takes a round trip, since the counts of changes cannot be mapped: %s", error)
        return None
    if counts[TOKEN_INDEX] != token:
        return None
    return counts


def _bytes_in(value: object) -> int:
    """Returns the size of the keys and values in a read's arguments or answer, which are never nested."""
    if type(value) is not tuple:
        return 0
    return sum([len(part) for part in value if type(part) is bytes])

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
- The connection was open, and the session's lease was valid, at most `CHECK_S` ago. The counts of a killed replica stay
  the same for ever, so they alone prove nothing. But its successor waits for `CHECK_S` before it changes any object.
- The group has applied all *unwaited* calls of this process, whose callers went on without the answer.

The last rule is needed because the replica cannot count a change that has not reached it. Suppose that a coroutine
calls `event.set()` without awaiting it, and then `event.is_set()`. The count may still be the old one, and the cached
answer would be False. So the code that queues such a call then calls `note_unwaited`, which suspends the reuse of all
answers. Reuse resumes when a read that was sent behind that call is answered (`store`), or when no call at all is in
flight (`_check_applied`).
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
"""How many lookups must take a round trip before entries are read ahead, and also how many are then read.

Reading this many small entries costs about two round trips, so a program that uses none of them loses little.
"""


class ReadAhead:
    """Decides when a lookup in a mapping also reads the following entries, as `for key in d: d[key]` will need them.

    It covers the lookups in one mapping while its count of changes is `count`.

    A *miss* is a lookup that takes a round trip. After `MISSES` of them, the next `MISSES` entries are read ahead. This
    class sees only misses, so it could not tell whether the program uses those entries. The last of them is therefore
    left out of the cache. If that key misses, the program is following the mapping's order, and twice as many entries
    are read.

    This affects only speed: `ReadCache` decides whether an entry may be used. So races between threads are harmless.
    """

    __slots__ = ("_last_key", "_last_size", "_misses", "count")

    def __init__(self, count: int) -> None:
        self.count = count
        self._misses = 0
        """The number of misses since entries were last read ahead."""
        self._last_size = 0
        """How many entries were last read ahead."""
        self._last_key: bytes | None = None
        """The key that was left out of the cache, if a miss of it should read further."""

    def note_miss(self, key: bytes) -> int:
        """Records a lookup that took a round trip, and returns how many entries to read after it."""
        self._misses += 1
        if key == self._last_key:
            return min(2 * self._last_size, READ_AHEAD_ENTRIES_MAX)
        if self._misses == MISSES:  # only an answer resets it, so a replica that refuses is not asked again
            return MISSES
        return 0

    def note_answer(self, keys: list[bytes]) -> None:
        """Records the keys that were read ahead.

        Each continuation takes two round trips: the miss, and `entries_after`. It saves nothing unless more than two
        entries come, so a shorter answer is not continued.
        """
        self._misses = 0
        self._last_size = len(keys)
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
        """When the connection has to be checked again, by `perf_counter`."""
        self._give_way_at = 0.0
        """When to let other threads run again."""
        self._unwaited_marker = object()
        """Stands for the latest unwaited call. `note_unwaited` replaces it with a new object for each such call.

        A *marker* serves as a serial number, and only its identity matters. Incrementing a real number needs a lock.
        """
        self._applied_marker = object()
        """The marker of an unwaited call that is known to be applied, along with all earlier ones.

        Answers are reused only while it is `_unwaited_marker`. The two differ at first, since calls from before this
        cache may be in flight. A slow thread may store an older marker here, which only suspends the reuse again.
        """

    def find(self, target: Target, operation: str, arguments: tuple[object, ...]) -> Answer | None:
        """Returns the answer to that read, or None if the group has to be asked."""
        entry = self._answers.get((self._session.attachment_ids.get(target), operation, arguments))
        if entry is None:
            return None
        if self._applied_marker is not self._unwaited_marker and not self._check_applied():
            return None  # checked before the count is read, since an unwaited call may change the count
        if current_limit() is not None and deadlines.has_passed():
            return None  # the caller's `dthreading.deadline` has passed, so it must make the call, which raises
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
        unwaited = self._unwaited_marker
        if unwaited is not self._applied_marker and self._is_behind():
            return None  # the read may overtake an unwaited call that the service thread has not sent yet
        index = index_of(target.name)
        return (attachment_id, operation, arguments), index, self._counts[index], unwaited

    def store(self, expected: _Expected | None, answer: Answer) -> None:
        """Stores the answer to a read, unless it is outdated already."""
        if expected is None or answer.session != self._session.id:
            return
        read, index, count, unwaited = expected
        self._applied_marker = unwaited  # the read was sent behind that call, so its answer shows that it is applied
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
        """Returns the arguments of `entries_after`, if that should follow the read that was just made.

        Only the lookup of a value in a mapping counts, which is the operation `entry(key, with_value=True)`. A sequence
        uses that operation too, but with an int in place of the key.
        """
        match expected:
            case (_, "entry", (bytes(key), True)), index, count, _:
                read_ahead = self._read_aheads.get(index)
                if read_ahead is None or read_ahead.count != count:
                    read_ahead = self._read_aheads[index] = ReadAhead(count)
                if entries := read_ahead.note_miss(key):
                    return key, entries
        return None

    def store_entries(self, expected: _Expected | None, answer: Answer) -> None:
        """Stores entries that were read ahead as the answers to their lookups, unless they are outdated already.

        `expected` is that of the lookup which has led to reading ahead, so its count is from before both calls. The
        last entry is left out, for the reason that `ReadAhead` gives.
        """
        assert expected is not None
        (attachment_id, operation, _), index, count, unwaited = expected
        keys = [key for key, _, _, _ in answer.value]
        self._read_aheads[index].note_answer(keys)
        for key, row in zip(keys[:-1], answer.value, strict=False):
            lookup = attachment_id, operation, (key, True)
            self.store((lookup, index, count, unwaited), Answer(row, answer.session))

    def note_unwaited(self) -> None:
        """Suspends the reuse of answers until an unwaited call or an undo, which was just queued, is applied."""
        self._unwaited_marker = object()

    def _check_applied(self) -> bool:
        """Returns whether no call is in flight, and if so records that all unwaited calls are applied."""
        unwaited = self._unwaited_marker  # read first: a call that is noted during the check must not count as applied
        if self._is_behind() or self._session.count_in_use():
            return False
        self._applied_marker = unwaited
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

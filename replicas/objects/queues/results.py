# SPDX-License-Identifier: Apache-2.0
"""The results that a queue keeps for `keep_results` seconds, and the calls that wait for a result.

A queue may keep millions of results, so no step may visit them all. Results are numbered in the order in which their
jobs end. All are kept equally long, so they also expire in that order, and only the oldest have to be examined.

The group's clock is current only while a `Time` entry is applied, and a busy queue should not need such an entry for
each job. So a result has no time of its own. Instead, about once a second, the queue records a *checkpoint*: the number
of its latest result, and the time. A result expires `keep_results` seconds after the first checkpoint that includes it,
which is never too early.
"""

from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any, Final, NamedTuple

from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.kinds.queue_items import ENDED_STATES, WireStatus
from replicas.objects.base import Replicated, Waiter, WaitQueue
from replicas.objects.clock import SOON
from replicas.objects.large_collections import BY_HASH, BY_SERIAL, Shards, shrink
from replicas.objects.usage import NO_SESSION

RESULT_BYTES: Final = 400
"""The memory of a kept result besides its bytes. It is less than the item and its label have reserved, so that a job
can always end.
"""

CHECKPOINT_BYTES: Final = 130
"""The memory of one checkpoint."""

CHECKPOINTS_MAX: Final = 65_536
"""A long `keep_results` is divided into this many intervals, since a snapshot copies all checkpoints at once."""

_INTERVAL_MIN_US: Final = 1_000_000

_EXPIRY_WEIGHT: Final = 4
"""How many units of `clock.WORK_AT_ONCE` it costs to drop one result."""

_EXPIRY_BYTES_MAX: Final = 8 * 1024 * 1024
"""The most bytes that one step frees. Returning large blocks of memory to the system takes time too."""


class FinishedJob(NamedTuple):
    """The facts that are kept of a finished job, apart from its result."""

    id: bytes
    lane: bytes
    attempt: int
    error: str | None
    """Why the result could not be kept, or None."""


class Results:
    """The finished jobs of the queue `owner`. `add_bytes` is the method of its `QueueContents`.

    As in `Labels`, the large tables hold only bytes and ints, which the garbage collector need not follow.
    """

    __slots__ = ("_add_bytes", "_bytes", "_checkpoints", "_jobs", "_latest", "_numbers", "_owner", "_values", "size")

    def __init__(self, owner: Replicated, add_bytes: Callable[[int, int], None]) -> None:
        self._owner = owner
        self._add_bytes = add_bytes
        self._jobs: Shards[int, bytes] = Shards(BY_SERIAL)
        """Each packed `FinishedJob` by its number, in ascending order."""
        self._values: Shards[int, bytes] = Shards(BY_SERIAL)
        """The results by the same numbers. A job without one has no entry."""
        self._numbers: Shards[bytes, int] = Shards(BY_HASH)
        """An index of the numbers by id."""
        self._checkpoints: deque[tuple[int, int]] = deque()
        """Pairs of the latest result's number and the time, the oldest first."""
        self._latest = 0
        """The highest number that was used."""
        self._bytes = 0
        self.size = 0
        """How many jobs are kept."""

    def status(self, job_id: bytes) -> WireStatus | None:
        """Returns the status of the finished job with this id, or None if there is none."""
        number = self._numbers.get(job_id)
        if number is None:
            return None
        job = FinishedJob(*unpack_state(self._jobs[number]))
        return "done", self._values.get(number) or b"", job.error, job.attempt, job.lane

    def add(self, job: FinishedJob, value: bytes, keep_s: float) -> None:
        """Keeps a job that has just ended. An empty `value` stands for None."""
        self.drop(job.id)
        self.load_job(self._latest + 1, pack_state((*job,)), value)
        self._owner.machine.clock.set_alarm(self._owner.number, self._next_checkpoint_us(keep_s))

    def drop(self, job_id: bytes) -> None:
        """Forgets the job with this id, if it is kept."""
        if self._numbers.get(job_id) is not None:
            number = self._numbers.pop(job_id)
            assert number is not None
            size = len(self._jobs.pop(number) or b"") + len(self._values.pop(number) or b"")
            self._count(-1, size + len(job_id))

    def _count(self, change: int, size: int) -> None:
        """Adds (1) or subtracts (-1) one job of `size` bytes in the counts for the quotas."""
        self.size += change
        self._bytes += change * size
        self._add_bytes(NO_SESSION, change * size)  # results count against the namespace, and not against a worker
        self._owner.add_footprint(change * RESULT_BYTES)

    def count_again(self) -> None:
        """Counts all results after `clear` has reset the queue's counts."""
        self._add_bytes(NO_SESSION, self._bytes)
        self._owner.add_footprint(self.size * RESULT_BYTES + len(self._checkpoints) * CHECKPOINT_BYTES)

    # --- expiry

    def _next_checkpoint_us(self, keep_s: float) -> int:
        """Returns the earliest time at which the next checkpoint may be recorded."""
        if not self._checkpoints:
            return SOON
        _, time_us = self._checkpoints[-1]
        return time_us + max(_INTERVAL_MIN_US, int(keep_s * 1e6) // CHECKPOINTS_MAX)

    def expire(self, keep_s: float, work: int) -> int | None:
        """Records a checkpoint if one is due, and drops expired results for `work` units of `WORK_AT_ONCE`.

        Returns the time at which it has to be called again, or None if no result is left.
        """
        now_us = self._owner.machine.clock.now_us
        checkpoints = self._checkpoints
        alarms = []
        if self.size and (not checkpoints or checkpoints[-1][0] < self._latest):
            if (due_us := self._next_checkpoint_us(keep_s)) <= now_us:
                self.load_checkpoint(self._latest, now_us)
            else:
                alarms.append(due_us)
        # Take only as many jobs as this step may drop. The deque is a copy, since `drop` changes the table.
        oldest = deque(islice(self._jobs.items(), work // _EXPIRY_WEIGHT + 1))
        is_all = len(oldest) == self.size
        bytes_min = self._bytes - _EXPIRY_BYTES_MAX
        while checkpoints and (oldest or is_all) and self._bytes >= bytes_min:
            last_number, time_us = checkpoints[0]
            if (expiry_us := time_us + int(keep_s * 1e6)) > now_us:
                return min([expiry_us, *alarms])
            if not oldest or oldest[0][0] > last_number:  # none of its results is left
                checkpoints.popleft()
                self._owner.add_footprint(-CHECKPOINT_BYTES)
            else:
                self.drop(FinishedJob(*unpack_state(oldest.popleft()[1])).id)
        return SOON if checkpoints else min(alarms, default=None)

    # --- snapshots

    def dump_jobs(self) -> Iterable[object]:
        """Returns a row for each job as it is now. A shard is copied only if it changes during the snapshot."""
        values = self._values.copy()
        return ((number, packed, values.get(number) or b"") for number, packed in self._jobs.copy().items())

    def dump_checkpoints(self) -> Iterable[object]:
        """Returns a row for each checkpoint, and then the highest number, whose job may have been dropped."""
        return [*self._checkpoints, (self._latest, None)] if self._latest else ()

    def load_job(self, number: int, packed: bytes, value: bytes) -> None:
        """Adds a job, given a row of `dump_jobs`."""
        job_id = FinishedJob(*unpack_state(packed)).id
        self._latest = number
        self._jobs.set(number, packed)
        self._numbers.set(job_id, number)
        if value:
            self._values.set(number, value)
        self._count(1, len(packed) + len(value) + len(job_id))

    def load_checkpoint(self, number: int, time_us: int | None) -> None:
        """Adds a checkpoint, given a row of `dump_checkpoints`."""
        self._latest = number
        if time_us is not None:
            self._checkpoints.append((number, time_us))
            self._owner.add_footprint(CHECKPOINT_BYTES)


class ResultWaiters(WaitQueue):
    """The callers of `result`. Each payload is the id of a job, whose status `status_of` returns."""

    __slots__ = ("_by_id", "_status_of", "replacing")

    def __init__(self, owner: Replicated, status_of: Callable[[bytes], WireStatus | None]) -> None:
        super().__init__(owner)
        self._status_of = status_of
        self._by_id: dict[Any, dict[Waiter, None]] = {}
        """An index, so that the end of a job does not visit the callers that wait for other jobs."""
        self.replacing = b""
        """The id of the job that a put is replacing. That id is free for a moment, but its callers go on waiting."""

    def park(self, waiter: Waiter) -> None:
        super().park(waiter)
        self._by_id.setdefault(waiter.payload, {})[waiter] = None

    def remove(self, waiter: Waiter) -> None:
        super().remove(waiter)
        self._unindex(waiter)

    def unpark(self) -> Waiter | None:
        waiter = super().unpark()
        if waiter is not None:
            self._unindex(waiter)
        return waiter

    def _unindex(self, waiter: Waiter) -> None:
        del self._by_id[waiter.payload][waiter]
        if not self._by_id[waiter.payload]:
            del self._by_id[waiter.payload]
            shrink(self._by_id)

    def answer(self, job_id: bytes, status: WireStatus | None) -> None:
        """Gives this status to the callers that wait for the job."""
        for waiter in list(self._by_id.get(job_id, ())):
            waiter.leave()
            waiter.answer(status)

    def answer_if_ended(self, job_id: bytes) -> None:
        """Answers the callers that wait for the job, if it is done, has failed, or is gone."""
        if job_id in self._by_id and job_id != self.replacing:
            status = self._status_of(job_id)
            if status is None or status[0] in ENDED_STATES:
                self.answer(job_id, status)

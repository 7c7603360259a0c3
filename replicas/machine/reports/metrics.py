# SPDX-License-Identifier: Apache-2.0
"""Counts objects and wait queues for the metrics: which queue is longest, and for how long it has not moved.

A hundred thousand objects take too long to count at once, so they are counted in slices while the state changes.
Objects store no times. Instead each count, or *census*, remembers the hold that each queue waits for, or else its first
waiter. The next census checks whether that is still the same. So a waiter that gives up on a lock does not count as
progress.
"""

from collections import Counter
from collections.abc import Iterator
from heapq import nlargest
from itertools import chain, islice
from typing import Final, NamedTuple

from dthreading.wire.kinds.primitives import is_leadership
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from replicas.machine.state import MachineState
from replicas.objects.base import Replicated, Waiter, WaitQueue
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.objects.registry import GONE
from replicas.objects.user_object import UserObject

SLICE: Final = 500
"""Objects counted in one slice: a few milliseconds."""

NAMED_MAX: Final = 20
"""The most objects that `--metrics-names` names: each is a time series of its own."""

NAMED_HOLDERS_MAX: Final = 100
"""The most holders that are named of each of those objects, for the same reason."""

EMPTY_REPORTED_S: Final = 120.0
"""How long an empty wait queue is still reported while the hold lasts that its waiters gave up on. It spans two of
Prometheus' default scrape intervals, so that an alert does not end between one timeout and the next attempt.
"""

STUCK_S: Final = 60.0
"""After this long behind one holder, a wait queue is named before longer ones: well before an alert needs its name."""


class WaitQueueReport(NamedTuple):
    """One wait queue that is not empty, or whose waiters have recently given up on the present holder."""

    owner: Replicated
    call: str
    """The method that the waiters have called, such as `Lock.acquire`."""
    length: int
    still_s: float
    """For how long calls have been seen to wait without progress."""

    @property
    def has_standbys(self) -> bool:
        """Whether the queue belongs to the lock behind `Election.leading`, where any number may wait for any time."""
        return is_leadership(self.owner.kind, self.owner.name)

    def rank(self) -> tuple[bool, bool, int, float]:
        """Orders by length and then by time, except that standbys rank lowest, and calls stuck at a hold highest."""
        is_stuck = self.still_s >= STUCK_S and self.owner.hold_id() is not None
        return not self.has_standbys, is_stuck, self.length, self.still_s


class Backlog(NamedTuple):
    """The counts of one queue that has items or tasks."""

    owner: SimpleQueue
    items: int
    unfinished: int
    failed: int

    def total(self) -> int:
        """The items that are queued, in progress or failed. Except in a SimpleQueue, `unfinished` includes `items`."""
        return max(self.items, self.unfinished) + self.failed


class _Stall(NamedTuple):
    """When calls were first and last seen to wait behind the same `_QueueSample.blocker`."""

    first_s: float
    last_s: float


class _QueueSample(NamedTuple):
    """The state of a wait queue as one census has seen it, for the next census to compare with."""

    blocker: int | Waiter
    """The object's `hold_id`, or else the first waiter."""
    removals: int
    """The queue's `WaitQueue.removals`, which grows when a waiter gives up."""
    stall: _Stall | None


class Census:
    """One count of all objects. Its attributes are complete once `work` is exhausted.

    Args:
        state: the machine whose objects are counted.
        previous: the last census of the same state, if any.
        now_s: the current time, by the same monotonic clock for every census.

    """

    def __init__(self, state: MachineState, previous: Census | None, now_s: float) -> None:
        self.state = state
        self._now_s = now_s
        self._previous_fronts: dict[WaitQueue, _QueueSample] = {}
        if previous is not None and previous.state is state:
            self._previous_fronts = previous._fronts  # noqa: SLF001 - of the same class
        self._fronts: dict[WaitQueue, _QueueSample] = {}
        """What this census has seen at the front of each wait queue. The next one has it as `_previous_fronts`."""
        self.kinds: Counter[str] = Counter()
        """The number of objects of each kind."""
        self.broken = 0
        """The number of objects in quarantine."""
        self.wait_queues: list[WaitQueueReport] = []
        self.items = 0
        """The items in all queues together."""
        self.items_most = 0
        """The items in the fullest queue."""
        # The unfinished tasks, failed items and delayed items of all queues together.
        self.unfinished = 0
        self.failed = 0
        self.delayed = 0
        self.results = 0
        """The finished jobs that all queues keep."""
        self.backlogs: list[Backlog] = []
        self.leaderless: list[UserObject] = []
        """The elections without a leader, except those of finished runs."""
        self._fullest: list[Backlog] = []  # the fullest of the earlier slices, and all backlogs of this slice

    def work(self) -> Iterator[None]:
        """Counts, and yields between slices."""
        objects = tuple(self.state.registry.objects.values())  # a copy, since the state changes between slices
        for count, obj in enumerate(objects, 1):
            if obj.fault is not GONE:
                self._count(obj)
            if count % SLICE == 0:
                self._fullest = self.fullest()
                yield
        self._previous_fronts = {}  # frees the waiters that only the last census refers to

    def _count(self, obj: Replicated) -> None:
        self.kinds[obj.kind] += 1
        if obj.fault is not None:
            self.broken += 1
        if isinstance(obj, SimpleQueue):
            self._count_items(obj)
        elif isinstance(obj, UserObject) and obj.is_leaderless and obj.run not in self.state.registry.owners.finished:
            self.leaderless.append(obj)
        for wait_queue in obj.queues:
            if wait_queue.removals or wait_queue or obj.unlogged_waiters():
                self._count_waiters(obj, wait_queue)

    def _count_waiters(self, obj: Replicated, wait_queue: WaitQueue) -> None:
        length = len(wait_queue) + len(obj.unlogged_waiters())  # an object that has those has only one queue
        if (hold := obj.hold_id()) is not None:
            call = f"{obj.kind}.acquire"  # also for a `Condition.wait` that needs its lock back
            stall = self._track_stall(wait_queue, hold)
        elif length:
            first = next(chain(wait_queue, obj.unlogged_waiters()))
            call = f"{first.owner.kind}.{first.operation.name}"
            stall = self._track_stall(wait_queue, first)
        else:
            return
        if stall is not None and self._now_s - stall.last_s <= EMPTY_REPORTED_S:
            self.wait_queues.append(WaitQueueReport(obj, call, length, stall.last_s - stall.first_s))

    def _track_stall(self, wait_queue: WaitQueue, blocker: int | Waiter) -> _Stall | None:
        """Compares the queue with the last census. Returns None if no call is known to have waited behind `blocker`.

        A new blocker is progress, and ends the stall. Behind the same blocker, the stall is extended to now if the
        queue has a waiter, if the blocker is itself a waiter, or if a waiter has given up since the last census. The
        last case finds a program that retries `acquire(timeout=1)`, even if no census comes while it is waiting.
        """
        front = self._previous_fronts.get(wait_queue)
        if front is None or front.blocker != blocker:
            front = _QueueSample(blocker, wait_queue.removals, stall=None)
        stall = front.stall
        if wait_queue or isinstance(blocker, Waiter) or wait_queue.removals != front.removals:
            stall = _Stall(self._now_s if stall is None else stall.first_s, self._now_s)
        self._fronts[wait_queue] = _QueueSample(blocker, wait_queue.removals, stall)
        return stall

    def _count_items(self, queue: SimpleQueue) -> None:
        summary = queue.summary()
        failed = summary.get("failed", 0)
        if self._is_orphaned(queue):
            failed += queue.contents.size
        backlog = Backlog(queue, summary["size"], summary["unfinished"], failed)
        delayed = queue.contents.delayed.size
        self.delayed += delayed
        self.results += summary.get("results", 0)
        self.items += backlog.items
        self.items_most = max(self.items_most, backlog.items)
        self.unfinished += backlog.unfinished
        self.failed += backlog.failed
        if backlog.items or backlog.unfinished or backlog.failed or delayed:
            self.backlogs.append(backlog)
            self._fullest.append(backlog)

    def _is_orphaned(self, queue: SimpleQueue) -> bool:
        """Whether the queue holds the failed items of a queue that is gone, whose summary would have counted them."""
        if not queue.name.endswith(FAILED_SUFFIX):
            return False
        origin = queue.namespace, queue.name.removesuffix(FAILED_SUFFIX)
        return origin not in self.state.registry.objects

    def fullest(self) -> list[Backlog]:
        """Returns the `NAMED_MAX` queues with the most items that are unfinished, queued or failed."""
        return nlargest(NAMED_MAX, self._fullest, key=Backlog.total)

    def busiest(self, most: int) -> list[WaitQueueReport]:
        """Returns the `most` wait queues of the highest `rank`."""
        return nlargest(most, self.wait_queues, key=WaitQueueReport.rank)

    def holders(self, held: Replicated) -> list[str]:
        """Returns the labels of the first `NAMED_HOLDERS_MAX` sessions that hold the object, except empty labels."""
        sessions = dict.fromkeys(holder["session"] for holder in held.shown_holders())  # each may have several holds
        labels = filter(None, map(self.state.sessions.label, sessions))
        return list(islice(labels, NAMED_HOLDERS_MAX))

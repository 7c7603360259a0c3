# SPDX-License-Identifier: Apache-2.0
"""Estimates how long each hold and wait has lasted, for display, by this replica's own clock.

Nothing is noted when a lock is granted or a call parks. Each grant has a fence and each entry a slot, both of which
only grow; so it is enough to sample them once a second, in a `Timeline`.

A queue that is in use has samples of its own, of the serials of its items and the tickets of its deliveries.
Both are counters that only grow: each put takes the next *serial*, and each delivery the next *ticket*.

The same rounds over the objects note since when each queue has had a backlog, and each election no leader.

A queue's backlog has its ready items, and the *held* ones, which wait for an earlier job of their lane or id.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from replicas.objects.base import Replicated
from replicas.objects.kinds.elections import term_in
from replicas.objects.kinds.queues.simple_queue import SimpleQueue
from replicas.objects.kinds.user_object import UserObject
from replicas.replica.admin.rates import Rates
from replicas.replica.admin.timeline import SAMPLE_MS, Age, Timeline

__all__ = ["Ages"]

QUEUE_COARSENESS: Final = 8
"""A queue keeps this many times fewer samples, since there may be thousands of queues."""

OBJECTS_AT_ONCE: Final = 2000
"""The most objects that one sample examines, which takes a few milliseconds. Later samples examine the rest."""


class _Vacancy(NamedTuple):
    """The time since an election's last term, which has ended between `after_ms` and `found_ms`."""

    term: bytes
    after_ms: int | None
    """None if the term may have ended before this replica started."""
    found_ms: int


def _oldest_held(queue: SimpleQueue) -> int:
    """Returns the lowest serial of a queue's held items. There must be one."""
    assert queue.contents.labels is not None
    return next(queue.contents.labels.held_from(0)).serial


def _has_backlog(queue: SimpleQueue) -> bool:
    return bool(queue.contents.qsize)


class Ages:
    """One replica's samples of its state, in memory only."""

    def __init__(self) -> None:
        self.rates = Rates()
        """The counts of the queues, which are collected at the same times."""
        self._timeline = Timeline()
        self._queues: dict[int, Timeline] = {}
        """The timelines of the queues that are in use, by object number."""
        self._backlog_began_ms: dict[int, int] = {}
        """For the queues in which items wait: the first of the successive samples that found any."""
        self._vacancies: dict[int, _Vacancy] = {}
        """The vacancies of the elections without a leader, by object number."""
        self._unseen: list[int] = []
        """The objects that this round has yet to look at. A round looks at each object once."""
        self._round_began_ms: int | None = None
        self._complete_round_began_ms: int | None = None
        """When the last complete round began."""
        self._chosen = 0
        """How far the log was chosen at the last sample."""
        self.due_ms = 0
        """When the next sample is due."""

    def sample(self, slot: int, fence: int, chosen: int, now_ms: int, objects: Mapping[int, Replicated]) -> bool:
        """Samples the last applied `slot`, the last `fence`, and the objects. Returns whether it did.

        Call it at `due_ms` if there is a leader. The log is chosen up to `chosen`. No sample is taken while the replica
        is catching up, since old entries would look new. That is so if it has missed a sample, or has not applied what
        was chosen at the previous one.
        """
        is_catching_up = slot < self._chosen or now_ms - self.due_ms > SAMPLE_MS
        self._chosen = chosen
        self.due_ms = now_ms + SAMPLE_MS
        if not is_catching_up:
            self._timeline.add(slot, fence, now_ms)
            self._sample_objects(objects, now_ms)
        return not is_catching_up

    def _sample_objects(self, objects: Mapping[int, Replicated], now_ms: int) -> None:
        """Samples the queues and elections among the next `OBJECTS_AT_ONCE` objects."""
        if not self._unseen:
            self._unseen = list(objects)
            self._round_began_ms = now_ms
            for records in (self._queues, self._backlog_began_ms, self._vacancies):
                for dropped in [number for number in records if number not in objects]:
                    del records[dropped]
        for number in self._unseen[-OBJECTS_AT_ONCE:]:
            obj = objects.get(number)
            if isinstance(obj, SimpleQueue):
                self._sample_queue(obj, now_ms)
            elif isinstance(obj, UserObject):
                self._sample_election(obj, now_ms)
        del self._unseen[-OBJECTS_AT_ONCE:]
        if not self._unseen:
            self._complete_round_began_ms = self._round_began_ms

    def _sample_queue(self, queue: SimpleQueue, now_ms: int) -> None:
        """Samples a queue, or forgets it if it is not in use."""
        contents = queue.contents
        if contents.occupied or contents.deliveries.takers:
            timeline = self._timeline_of(queue)
            timeline.add(contents.serial, contents.deliveries.ticket, now_ms)
            self._queues[queue.number] = timeline
        else:
            self._queues.pop(queue.number, None)
        if _has_backlog(queue):
            self._backlog_began_ms.setdefault(queue.number, now_ms)
        else:
            self._backlog_began_ms.pop(queue.number, None)

    def _sample_election(self, obj: UserObject, now_ms: int) -> None:
        if not obj.is_leaderless:
            self._vacancies.pop(obj.number, None)
        else:
            self._vacancies[obj.number] = self._vacancy_of(obj, now_ms)

    def _vacancy_of(self, election: UserObject, now_ms: int) -> _Vacancy:
        """Returns the vacancy that a sample has found, or a new one: a short term may lie between two samples."""
        term = term_in(election.pickled.image)
        known = self._vacancies.get(election.number)
        return known if known and known.term == term else _Vacancy(term, self._complete_round_began_ms, now_ms)

    def of_vacancy(self, election: UserObject, now_ms: int) -> Age:
        """The time for which an election that `is_leaderless` has been so."""
        _, after_ms, found_ms = self._vacancy_of(election, now_ms)
        return Age(now_ms - found_ms, None if after_ms is None else now_ms - after_ms)

    def _timeline_of(self, queue: SimpleQueue) -> Timeline:
        """Returns the queue's timeline, or a new one, which is not stored, if the queue has not been sampled."""
        if queue.number in self._queues:
            return self._queues[queue.number]
        # The queue was empty or did not exist when the last complete round began, so all that it has came later.
        timeline = Timeline(QUEUE_COARSENESS)
        if self._complete_round_began_ms is not None:
            # These two numbers are below every serial and every ticket.
            timeline.add(arrival=0, grant=-1, now_ms=self._complete_round_began_ms)
        return timeline

    def of_slot(self, slot: int, now_ms: int) -> Age:
        """The age of the log entry in that slot."""
        return self._timeline.of_arrival(slot, now_ms)

    def of_fence(self, fence: int, now_ms: int) -> Age:
        """The age of the grant with that fence."""
        return self._timeline.of_grant(fence, now_ms)

    def of_oldest(self, queue: SimpleQueue, now_ms: int) -> Age:
        """The age of the item that has waited longest, ready, held or in a backoff; 0 without a backlog."""
        contents = queue.contents
        serials = [contents.ready.oldest()] if contents.size else []
        if contents.held:
            serials.append(_oldest_held(queue))
        serials += contents.backoffs.times.in_order(1)  # the next to be due, since finding the oldest would be slow
        return self._timeline_of(queue).of_arrival(min(serials), now_ms) if serials else Age(0, 0)

    def held_ms(self, queue: SimpleQueue, now_ms: int) -> int:
        """The age of a queue's oldest held item, or 0."""
        if not queue.contents.held:
            return 0
        return self._timeline_of(queue).of_arrival(_oldest_held(queue), now_ms).least_ms

    def of_delivery(self, queue: SimpleQueue, ticket: int, now_ms: int) -> Age:
        """The age of the delivery with that ticket."""
        return self._timeline_of(queue).of_grant(ticket, now_ms)

    def unserved_ms(self, queue: SimpleQueue, now_ms: int) -> int:
        """For how long items have waited in a queue while nobody took or held one.

        It is 0 if no item is ready, as when a lane waits for a retry: no consumer could have taken one.
        """
        if queue.contents.deliveries.takers or not queue.contents.size:
            return 0
        return self.unmoved(queue, now_ms).least_ms

    def stalled_ms(self, queue: SimpleQueue, now_ms: int) -> int:
        """For how long items have waited in a queue whose consumers hold earlier items and take no more."""
        if not queue.contents.deliveries.takers:
            return 0
        return self.unmoved(queue, now_ms).least_ms

    def behind_ms(self, queue: SimpleQueue, now_ms: int) -> int:
        """For how long the oldest item has waited, but at most since the queue was last empty.

        So the delay of an item that has just become due does not count, unless others were waiting meanwhile.
        """
        backlog_ms = now_ms - self._backlog_began_ms.get(queue.number, now_ms)
        return min(backlog_ms, self.of_oldest(queue, now_ms).least_ms)

    def oldest_block_ms(self, queue: SimpleQueue, now_ms: int) -> int:
        """The age of a queue's oldest open `task()` block, or 0."""
        deliveries = queue.contents.deliveries
        if not deliveries.in_blocks:
            return 0
        oldest_ms = 0
        for taker in deliveries.takers.values():
            for ticket, delivery in taker.items.items():
                if delivery.is_block:
                    oldest_ms = max(oldest_ms, self.of_delivery(queue, ticket, now_ms).least_ms)
                    break  # the session's other blocks are younger
        return oldest_ms

    def unmoved(self, queue: SimpleQueue, now_ms: int) -> Age:
        """For how long a queue has had a backlog without delivering any item."""
        ages = self.of_delivery(queue, queue.contents.deliveries.ticket, now_ms), self.of_oldest(queue, now_ms)
        upper_bounds = (age.most_ms for age in ages if age.most_ms is not None)
        return Age(min(age.least_ms for age in ages), min(upper_bounds, default=None))

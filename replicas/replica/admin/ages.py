# SPDX-License-Identifier: Apache-2.0
"""Estimates the ages of holds and waits, and the rates of queues, for operators' reports.

The replicated state has no times, and recording one for each call would be costly. But each grant has a fence, and each
entry a slot, and both only grow. So a replica samples these counters once a second, by its own clock, and dates an
event by the samples before and after it. All of this is for display only, and is kept in memory.

- `Timeline` holds the samples of two counters, and turns a counter's value into an `Age`.
- `Ages` keeps one timeline for the log, and one for each queue that is in use.
- `Rates` sums each queue's puts, finishes and failures over the last minute.
- `Observer` adds the results to a report, together with the leases that only the leader knows.
"""

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from heapq import nsmallest
from typing import Any, Final, NamedTuple

from dthreading.wire.admin.answers import (
    RunningMethod,
    ShownAge,
    ShownHolder,
    ShownObject,
    ShownParty,
    ShownRates,
    ShownSession,
)
from dthreading.wire.admin.listing import BEHIND_AFTER_S, REPORT_AFTER_S, key_of
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.queue_rules import FAILED_SUFFIX
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.messages import Query, QueryAnswer
from replicas.machine.core import Machine
from replicas.machine.reports.inspection import (
    WAITERS_MAX,
    add_jobs,
    holder_of,
    limit_parties,
    retained_deliveries,
    session_of,
)
from replicas.objects.base import Replicated
from replicas.objects.queues.deliveries import Deliveries, Delivery
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.objects.ready_made import term_in
from replicas.objects.usage import Counts, QueueCounts
from replicas.objects.user_object import UserObject
from replicas.replica.leases.leader_tasks import LeaderTasks

# --- Rates

WINDOW_MS: Final = 60_000
"""The time over which counts are summed."""


class Rates:
    """Sums each queue's puts, finishes and failures over the last minute. The cost grows with the queues that are
    active.

    The log has no times. So the counts of the applied entries are collected once a second, and dated by the collection
    before. Those of the log that a replica replays at its start have no such date, and are left out. So are the entries
    that it skips by loading a snapshot.
    """

    def __init__(self) -> None:
        self.totals: Counter[str] = Counter()
        """The "puts", "finishes" and "failures" of all queues since this replica has started."""
        self._collected: deque[tuple[int, Counts]] = deque()
        """Each collection with its date, the oldest first."""
        self._sums: Counts = {"puts": {}, "finishes": {}, "failures": {}}
        """The sums of `_collected`, without zeros."""
        self._began_ms = 0
        """Since when there have been collections without a gap of a whole window."""
        self._latest_ms: int | None = None

    def collect(self, counts: QueueCounts, now_ms: int) -> None:
        """Takes the machine's counts. The replica must not be catching up, or old entries would look new."""
        taken = counts.take()
        if not self._is_current(now_ms):
            self._began_ms = now_ms
        if self._latest_ms is not None and any(taken.values()):
            self.totals.update({what: sum(by_queue.values()) for what, by_queue in taken.items()})
            self._collected.append((self._latest_ms, taken))
            self._add(taken, 1)
        self._latest_ms = now_ms
        while self._collected and now_ms - self._collected[0][0] > WINDOW_MS:
            _, expired = self._collected.popleft()
            self._add(expired, -1)

    def _add(self, counts: Counts, sign: int) -> None:
        for what, by_queue in counts.items():
            sums = self._sums[what]
            for number, count in by_queue.items():
                if total := sums.pop(number, 0) + sign * count:
                    sums[number] = total

    def _is_current(self, now_ms: int) -> bool:
        return self._latest_ms is not None and now_ms - self._latest_ms <= WINDOW_MS

    def active(self) -> list[int]:
        """The numbers of the queues that have collected counts."""
        return list(set[int]().union(*self._sums.values()))

    def of_queue(self, number: int, uncollected: QueueCounts, now_ms: int) -> ShownRates | None:
        """The rates of a queue. They are unknown while the replica starts, or after a minute without a leader."""
        if not self._is_current(now_ms):
            return None
        latest = uncollected.peek()
        counts = {what: sums.get(number, 0) + latest[what].get(number, 0) for what, sums in self._sums.items()}
        return ShownRates(
            puts=counts["puts"],
            finishes=counts["finishes"],
            failures=counts["failures"],
            for_s=min(WINDOW_MS, now_ms - self._began_ms) / 1000,
        )


# --- Timelines

SAMPLE_MS: Final = 1000
"""The interval between two samples."""

SAMPLES_MAX: Final = 2000
"""When there are more samples than this, some old ones are dropped. Two years need 1600."""

PRECISION: Final = 100
"""When samples are dropped, enough are kept for every age to be exact to one part in this many."""


class Age(NamedTuple):
    """The bounds of an age. `most_ms` is None if unknown."""

    least_ms: int
    most_ms: int | None

    def shown(self) -> ShownAge:
        """Returns the age as it appears in the answer to an operator's query."""
        shown = ShownAge(for_s=self.least_ms / 1000)
        if not self.is_precise():
            shown["or_longer"] = True
        return shown

    def may_exceed(self, seconds: float) -> bool:
        """Whether the true age may be that many seconds or more."""
        return self.most_ms is None or self.most_ms >= seconds * 1000

    def is_undecided(self, seconds: float) -> bool:
        """Whether the bounds are too far apart to tell if the age has reached that many seconds."""
        return not self.is_precise() and self.least_ms < seconds * 1000 and self.may_exceed(seconds)

    def is_precise(self) -> bool:
        """Whether the bounds are within two samples, or a tenth, of each other."""
        if self.most_ms is None:
            return False
        return self.most_ms - self.least_ms <= max(2 * SAMPLE_MS, self.most_ms // 10)


class _Sample(NamedTuple):
    """The counters had these values from `first_ms` to `last_ms`."""

    arrival: int
    grant: int
    first_ms: int
    last_ms: int


class Timeline:
    """Dates events by samples of the two growing counters that number them.

    One counter numbers *arrivals*: the entries of the log, or the items of a queue. The other numbers *grants*: the
    holds of locks, or the deliveries of a queue. The samples before and after an event bound its age. Where they are
    far apart, because this replica was down or had no leader, only the lower bound is of use.

    A timeline keeps up to `SAMPLES_MAX // coarseness` samples. `coarseness` also divides `PRECISION`.
    """

    def __init__(self, coarseness: int = 1) -> None:
        self._samples: list[_Sample] = []
        self._coarseness = coarseness

    def add(self, arrival: int, grant: int, now_ms: int) -> None:
        """Records the counters' present values."""
        if self._samples:
            latest = self._samples[-1]
            if latest.arrival == arrival and latest.grant == grant:
                self._samples[-1] = latest._replace(last_ms=now_ms)
                return
        self._samples.append(_Sample(arrival, grant, now_ms, now_ms))
        if len(self._samples) > SAMPLES_MAX // self._coarseness:
            self._downsample(now_ms)

    def of_arrival(self, arrival: int, now_ms: int) -> Age:
        """The age of the arrival with that number."""
        return self._age(bisect_left(self._samples, arrival, key=lambda sample: sample.arrival), now_ms)

    def of_grant(self, grant: int, now_ms: int) -> Age:
        """The age of the grant with that number."""
        return self._age(bisect_left(self._samples, grant, key=lambda sample: sample.grant), now_ms)

    def _age(self, index: int, now_ms: int) -> Age:
        """The age of what happened between the sample at `index` and the one before."""
        least_ms = 0
        if index < len(self._samples):
            least_ms = now_ms - self._samples[index].first_ms
        if index == 0:
            return Age(least_ms, None)
        return Age(least_ms, now_ms - self._samples[index - 1].last_ms)

    def _downsample(self, now_ms: int) -> None:
        """Drops each sample that ends soon after the one before, relative to its age."""
        remaining = self._samples[:1]
        for sample in self._samples[1:]:
            gap_ms = sample.last_ms - remaining[-1].last_ms
            age_ms = now_ms - sample.first_ms
            if gap_ms * PRECISION >= age_ms * self._coarseness:
                remaining.append(sample)
        self._samples = remaining


# --- Sampling the state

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
    """Samples one replica's state once a second, and estimates how long each hold and wait has lasted.

    A queue that is in use has samples of its own. Each put takes the queue's next *serial*, and each delivery its next
    *ticket*. The same passes over the objects record since when each queue has had a backlog, and each election no
    leader.

    A queue's backlog has its ready items, and the *held* ones, which wait for an earlier job of their lane or id.
    """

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
        """The last slot that was known to be chosen at the last sample."""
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


# --- Completing reports

# The names on the wire of the queries whose reports have times.
OBJECTS_QUERY: Final = "locks"
_SESSIONS_QUERY: Final = "sessions"
_JEOPARDY_QUERY: Final = "endangered"

COUNTED_AT_ONCE: Final = 500
"""How many sessions `counts_in_jeopardy` examines in one step, which takes a quarter of a millisecond."""


class _Block(NamedTuple):
    """An open `task()` block. An older one has a lower ticket."""

    ticket: int
    session: int
    delivery: Delivery


def _open_blocks(deliveries: Deliveries) -> Iterator[_Block]:
    """Yields a queue's open `task()` blocks. It does not search the deliveries that follow the last one."""
    items_left = deliveries.in_blocks
    for session, taker in deliveries.takers.items():
        for ticket, delivery in taker.items.items():
            if not items_left:
                return
            if delivery.is_block:
                items_left -= len(delivery.entries)
                yield _Block(ticket, session, delivery)


def _add_jobs(queue: SimpleQueue, sessions: list[ShownParty]) -> None:
    """Adds the ids and lanes of the items that these sessions have taken with `redeliver`."""
    if queue.contents.labels is not None and queue.contents.options.redeliver:
        for holder in sessions:
            add_jobs(holder, queue, retained_deliveries(queue, holder["session"]))


class Observer(NamedTuple):
    """Adds ages, rates and remaining leases to reports on the replicated state, as of the moment `now_ms`.

    A session is *in jeopardy* when the leader has not heard from it for half of its lease. A *party* is a holder, a
    waiter or a session in a report.
    """

    ages: Ages
    leadership: LeaderTasks | None
    """None unless this replica leads. Only the leader knows the leases."""
    now_ms: int
    slow: Callable[[], Iterable[tuple[Replicated, str, float]]]
    """Returns (object, method name, seconds so far) for each method of a user's class that is running for long."""

    def answer(self, machine: Machine, query: Query) -> QueryAnswer:
        """Answers a query about the replicated state. It must have passed `check_arguments`."""
        report = self._run_query(machine, query)
        if query.name == OBJECTS_QUERY:
            self.complete_objects(machine, report)
        elif query.name in {_SESSIONS_QUERY, _JEOPARDY_QUERY}:
            self.add_times(report)
        return QueryAnswer(query.number, report)

    def _run_query(self, machine: Machine, query: Query) -> Any:
        """Returns the report without any times. Its type depends on the query."""
        if query.name == _JEOPARDY_QUERY:
            return self.sessions_in_jeopardy(machine, *query.arguments)
        return machine.describe(query.name, query.arguments)

    def complete_objects(self, machine: Machine, objects: list[ShownObject]) -> None:
        """Adds the ages of holders, waiters, backlogs and vacancies, the queues' rates, and any slow method.

        Holders are added too, so their total is limited only here.
        """
        running = {
            (obj.namespace, obj.name): RunningMethod(method=method, for_s=seconds)
            for obj, method, seconds in self.slow()
        }
        for shown in objects:
            self.add_times([*shown["holders"], *shown["waiters"]])
            key = key_of(shown)
            if key in running:
                shown["running"] = running[key]
            obj = machine.registry.objects.get(key)
            if isinstance(obj, SimpleQueue):
                self._add_backlog_ages(obj, shown)
                _add_jobs(obj, shown["holders"])
                self._add_blocks(machine, obj, shown)
                if rates := self.ages.rates.of_queue(obj.number, machine.queue_counts, self.now_ms):
                    shown["rates"] = rates
            elif isinstance(obj, UserObject) and obj.is_leaderless:
                self._add_vacancy(obj, shown)
        limit_parties(objects)

    def _add_vacancy(self, election: UserObject, shown: ShownObject) -> None:
        age = self.ages.of_vacancy(election, self.now_ms)
        shown["leaderless_s"] = age.least_ms / 1000
        if not age.is_precise():
            shown["or_longer"] = True
        if age.is_undecided(REPORT_AFTER_S) and "run" not in shown:
            shown["is_undecided"] = True

    def _add_backlog_ages(self, queue: SimpleQueue, shown: ShownObject) -> None:
        if not queue.contents.qsize:
            return
        oldest = self.ages.of_oldest(queue, self.now_ms)
        shown["oldest"] = oldest.shown()
        shown["unserved_s"] = self.ages.unserved_ms(queue, self.now_ms) / 1000
        shown["behind_s"] = self.ages.behind_ms(queue, self.now_ms) / 1000
        if oldest.is_undecided(BEHIND_AFTER_S) and not queue.name.endswith(FAILED_SUFFIX):
            shown["is_undecided"] = True
        if stalled_ms := self.ages.stalled_ms(queue, self.now_ms):
            shown["stalled_s"] = stalled_ms / 1000
            if not self.ages.unmoved(queue, self.now_ms).is_precise():
                shown["or_longer"] = True

    def _add_blocks(self, machine: Machine, queue: SimpleQueue, shown: ShownObject) -> None:
        """Lists each open `task()` block among the holders in the place of its session, the oldest first."""
        oldest = nsmallest(WAITERS_MAX, _open_blocks(queue.contents.deliveries), key=lambda block: block.ticket)
        holders = [self._shown_block(machine, queue, block) for block in oldest]
        self.add_times(holders)
        sessions = {holder["session"] for holder in holders}
        holders += [holder for holder in shown["holders"] if holder["session"] not in sessions]
        shown["holders"] = holders[:WAITERS_MAX]

    def _shown_block(self, machine: Machine, queue: SimpleQueue, block: _Block) -> ShownParty:
        delivery = block.delivery
        holder = ShownHolder(session=block.session, thread=delivery.thread, block_items=len(delivery.entries))
        if queue.contents.labels is not None:
            add_jobs(holder, queue, [delivery])
        age = self.ages.of_delivery(queue, block.ticket, self.now_ms)
        return {**holder_of(machine, holder), **age.shown()}

    def counts_in_jeopardy(self, machine: Machine) -> Iterator[int]:
        """Counts the sessions in jeopardy. Yields partial counts, so that the caller can do other work in between."""
        if self.leadership is not None:
            sessions = tuple(machine.sessions)
            for start in range(0, len(sessions), COUNTED_AT_ONCE):
                yield self.leadership.count_in_jeopardy(sessions[start : start + COUNTED_AT_ONCE], self.now_ms)

    def sessions_in_jeopardy(self, machine: Machine, most: int, namespaces: Iterable[str]) -> list[ShownSession]:
        """Returns up to `most` sessions in jeopardy that have used only these namespaces."""
        rights = Rights(namespaces=tuple(namespaces))
        in_jeopardy = [
            session
            for session in machine.sessions.values()
            if self._jeopardy_ms(session.id) is not None and rights.covers_all(session.namespaces)
        ]
        return [session_of(session) for session in in_jeopardy[: min(most, OBJECTS_LISTED_MAX)]]

    def add_times(self, parties: Iterable[ShownParty]) -> None:
        """Replaces each party's slot or fence with its age. For a session in jeopardy, adds the rest of its lease."""
        for party in parties:
            slot = party.pop("slot", None)
            fence = party.pop("fence", None)
            self._add_age(party, slot, fence)
            left_ms = self._jeopardy_ms(party["session"])
            if left_ms is None or self.leadership is None:
                continue
            if self.leadership.outlasts_lease(party["session"]):
                party["is_stopped"] = True
            else:
                party["lease_left_s"] = left_ms / 1000

    def _add_age(self, party: ShownAge, slot: int | None, fence: int | None) -> None:
        if slot is not None:
            party.update(self.ages.of_slot(slot, self.now_ms).shown())
        elif fence is not None:
            party.update(self.ages.of_fence(fence, self.now_ms).shown())

    def _jeopardy_ms(self, session: int) -> int | None:
        """The rest of the session's lease if this replica leads and the session is in jeopardy; otherwise None."""
        if self.leadership is None:
            return None
        return self.leadership.jeopardy_ms(session, self.now_ms)

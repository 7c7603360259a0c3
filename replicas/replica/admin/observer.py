# SPDX-License-Identifier: Apache-2.0
"""Completes the reports on the replicated state, which has no clock, with ages, rates and remaining leases.

A session is *in jeopardy* when the leader has not heard from it for half of its lease. A *party* is a holder, a waiter
or a session in a report.
"""

from collections.abc import Callable, Iterable, Iterator
from heapq import nsmallest
from typing import Any, Final, NamedTuple

from dthreading.wire.admin.answers import RunningMethod, ShownAge, ShownHolder, ShownObject, ShownParty, ShownSession
from dthreading.wire.admin.listing import BEHIND_AFTER_S, REPORT_AFTER_S, key_of
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.messages import Query, QueryAnswer
from replicas.machine.core import Machine
from replicas.machine.reports.inspection import WAITERS_MAX, holder_of, limit_parties, session_of
from replicas.machine.reports.items import add_jobs, kept_deliveries
from replicas.objects.base import Replicated
from replicas.objects.kinds.queues.deliveries import Deliveries, Delivery
from replicas.objects.kinds.queues.simple_queue import SimpleQueue
from replicas.objects.kinds.user_object import UserObject
from replicas.replica.admin.ages import Ages
from replicas.replica.leases.leader_tasks import LeaderTasks

__all__ = ["OBJECTS_QUERY", "Observer"]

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
            add_jobs(holder, queue, kept_deliveries(queue, holder["session"]))


class Observer(NamedTuple):
    """What one replica knows about time at the moment `now_ms`."""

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

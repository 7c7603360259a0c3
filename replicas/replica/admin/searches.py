# SPDX-License-Identifier: Apache-2.0
"""Lists objects for operators in slices, if the state has too many to search them in one step.

One pass over a million objects takes longer than the election timeout, and the replica would send no heartbeats.

The search for objects that need attention always runs here, since it dates and describes the objects one by one.

A long search sends its asker a message now and then, so that the waiting command does not time out.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import batched, chain, islice, zip_longest
from typing import Final

from dthreading.wire.admin.answers import ShownObject
from dthreading.wire.admin.listing import BEHIND_AFTER_S, PROBLEMS, REPORT_AFTER_S, needs_attention
from dthreading.wire.admin.timeouts import KEEPALIVE_INTERVAL_S, query_keepalive
from dthreading.wire.auth.rights import Rights
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.messages import Query, QueryAnswer
from replicas.machine.core import Machine
from replicas.machine.reports.inspection import SEARCHED_AT_ONCE, awaited_objects, describe_object, search_objects
from replicas.objects.base import Replicated
from replicas.objects.clock import HostClocks
from replicas.objects.kinds.queues.simple_queue import SimpleQueue
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.registry import GONE
from replicas.replica.admin.observer import OBJECTS_QUERY, Observer
from replicas.replica.admin.report_errors import containing_bugs
from replicas.replica.output import ReplicaOutput

__all__ = ["SEARCH_US_MAX", "Searches", "needs_slices"]

SEARCH_US_MIN: Final = 10_000
"""An iteration searches for at least this long, or the pauses between iterations would take longer than the search."""

SEARCH_US_MAX: Final = 100_000
"""After searching for this long, an iteration begins no further slice. It is far below the election timeout."""


def needs_slices(query: Query, machine: Machine) -> bool:
    """Whether the query is for `Searches`."""
    return query.name == OBJECTS_QUERY and (_wants_problems(query) or len(machine.registry.objects) > SEARCHED_AT_ONCE)


def _wants_problems(query: Query) -> bool:
    return query.arguments[3:4] == (PROBLEMS,)  # the fourth argument is the selection


def search_problems(
    machine: Machine, observer: Callable[[], Observer], most: int, namespaces: Iterable[str]
) -> Iterator[list[ShownObject] | None]:
    """Describes up to `most` objects that need attention. Like `search_objects`, it yields None between its slices.

    A quick pass over all objects collects the suspects for each kind of problem. Each suspect is then described, and
    judged by `needs_attention`, with which the page also decides what to warn of. The kinds take turns in the result,
    so that a thousand queues with failed items cannot hide one stuck lock.

    If there is room, the result also has one object that `is_undecided`, so that the page does not say "All is well".
    """
    most = max(0, min(most, OBJECTS_LISTED_MAX))
    forbids_namespace = cache(Rights(namespaces=tuple(namespaces)).forbids_namespace)
    broken: list[Replicated] = []
    vacant: list[Replicated] = []
    backlogs: list[Replicated] = []
    failed: list[Replicated] = []
    for examined in batched(list(machine.registry.objects.values()), SEARCHED_AT_ONCE, strict=False):
        for obj in examined:
            if obj.fault is not None:
                broken.append(obj)
            elif isinstance(obj, SimpleQueue) and obj.contents.qsize:
                (failed if obj.name.endswith(FAILED_SUFFIX) else backlogs).append(obj)
            elif isinstance(obj, UserObject) and obj.is_leaderless:
                vacant.append(obj)
        yield None

    found: list[list[Replicated]] = []
    undecided: list[Replicated] = []
    for suspects in broken, list(awaited_objects(machine)), vacant, backlogs, failed:
        found.append([])
        for obj in suspects:
            if len(found[-1]) == most:
                break
            yield None
            if obj.fault is GONE or forbids_namespace(obj.namespace):
                continue
            if suspects is backlogs and _keeps_up(obj, observer()):
                continue
            shown = describe_object(machine, obj)
            observer().complete_objects(machine, [shown])
            if needs_attention(shown):
                found[-1].append(obj)
            elif "is_undecided" in shown:
                undecided = [obj]
    in_turns = dict.fromkeys(chain(*zip_longest(*found), undecided))
    present = (obj for obj in in_turns if obj is not None and obj.fault is not GONE)
    yield [describe_object(machine, obj) for obj in islice(present, most)]


def _keeps_up(queue: Replicated, observer: Observer) -> bool:
    """Whether a queue's backlog certainly needs no warning. That is usual, and quicker to check than to describe."""
    assert isinstance(queue, SimpleQueue)
    ages, now_ms = observer.ages, observer.now_ms
    if queue.fault is not None or ages.unmoved(queue, now_ms).may_exceed(REPORT_AFTER_S):
        return False
    return not ages.of_oldest(queue, now_ms).may_exceed(BEHIND_AFTER_S)


@dataclass
class _Search:
    connection: int
    query: Query
    machine: Machine
    """The state that is searched, even if a snapshot replaces it meanwhile."""
    slices: Iterator[list[ShownObject] | None]
    silent_since_us: int


class Searches:
    """Runs one search after another. `observer` returns the replica's present `Observer`."""

    def __init__(self, observer: Callable[[], Observer], clocks: Callable[[], HostClocks]) -> None:
        self._observer = observer
        self._clocks = clocks
        self.unfinished: list[_Search] = []
        """Oldest first. While there are any, `advance` should be called soon."""
        self._searched_until_us = 0  # when the last slice ended

    def begin(self, connection: int, query: Query, machine: Machine) -> None:
        """Adds a search, which `advance` carries out."""
        if _wants_problems(query):
            _, most, namespaces, *_ = query.arguments
            slices = search_problems(machine, self._observer, most, namespaces)
        else:
            slices = search_objects(machine, *query.arguments)
        self.unfinished.append(_Search(connection, query, machine, slices, self._clocks().steady_us))

    def gone(self, connection: int) -> None:
        """Forgets the searches of a connection that has ended."""
        self.unfinished = [search for search in self.unfinished if search.connection != connection]

    def advance(self, output: ReplicaOutput) -> None:
        """Does slices for as long as has passed since the last slice, between `SEARCH_US_MIN` and `SEARCH_US_MAX`.

        Searches thus get about half of a busy replica's time, and delay the calls of a quiet replica only briefly.
        """
        began_us = self._clocks().steady_us
        passed_us = began_us - self._searched_until_us
        deadline_us = began_us + min(max(passed_us, SEARCH_US_MIN), SEARCH_US_MAX)
        while self.unfinished:
            self._advance_oldest(output)
            self._searched_until_us = self._clocks().steady_us
            if self._searched_until_us >= deadline_us:
                break
        self._send_keepalives(self._searched_until_us, output)

    def _advance_oldest(self, output: ReplicaOutput) -> None:
        """Does one slice, or answers the query after the last."""
        search = self.unfinished.pop(0)
        with containing_bugs(search.connection, search.query, output):
            listed = next(search.slices)
            if listed is None:
                self.unfinished.insert(0, search)
            else:
                self._observer().complete_objects(search.machine, listed)
                output.to_clients.append((search.connection, QueryAnswer(search.query.number, listed)))

    def _send_keepalives(self, now_us: int, output: ReplicaOutput) -> None:
        for search in self.unfinished:
            if now_us - search.silent_since_us >= KEEPALIVE_INTERVAL_S * 1e6:
                search.silent_since_us = now_us
                output.to_clients.append((search.connection, query_keepalive("the search is still running")))

# SPDX-License-Identifier: Apache-2.0
"""Lists objects for operators in slices, if the state has too many to search them in one step.

One pass over a million objects takes longer than the election timeout, and the replica would send no heartbeats.

A long search sends its asker a message now and then, so that the waiting command does not time out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from dthreading.wire.admin.answers import ShownObject
from dthreading.wire.admin.timeouts import KEEPALIVE_INTERVAL_S, query_keepalive
from dthreading.wire.messages import Query, QueryAnswer
from replicas.machine.core import Machine
from replicas.machine.reports.inspection import SEARCHED_AT_ONCE, search_objects
from replicas.objects.clock import HostClocks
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
    return query.name == OBJECTS_QUERY and len(machine.registry.objects) > SEARCHED_AT_ONCE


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

# SPDX-License-Identifier: Apache-2.0
"""Answers the query `status`, which names the largest objects of each quota that is nearly used up.

In a large state, the names are searched for in slices. Most commands begin with a status, so that search does not wait
its turn among the replica's other searches (`replicas/replica/admin/searches.py`).
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import Query, QueryAnswer
from replicas.daemon.confinement import confine_status
from replicas.daemon.health_check import HealthCheck
from replicas.daemon.page.round_cache import ROUND_S
from replicas.daemon.server import Daemon
from replicas.replica.admin.quota_report import name_largest_objects
from replicas.replica.admin.searches import SEARCH_US_MAX

__all__ = ["StatusService"]

WAIT_S_MAX: Final = 0.75 * ROUND_S
"""After this long, a status is sent without the names that are missing. The live page shows "no answer" for a member
whose status takes longer than a round.
"""


class _WaitingQuery(NamedTuple):
    connection: int
    number: int
    deadline_s: float
    rights: Rights


class StatusService:
    """Runs one search at a time. The queries that arrive during a search share the next."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        self._daemon = daemon
        self._loop = daemon.loop
        self._health = health
        self._waiting: list[_WaitingQuery] = []
        """The unanswered queries, oldest first. `_answer_all` runs while there are any."""

    def on_query(self, connection: int, query: Query) -> None:
        """Answers at once, unless a quota is nearly used up in a state with many objects."""
        rights = self._daemon.clients.rights(connection)
        self._waiting.append(_WaitingQuery(connection, query.number, self._loop.time() + WAIT_S_MAX, rights))
        if len(self._waiting) == 1:
            # Only one slice is done now, so that the other queries of this iteration can share a search.
            self._run_in_slices(self._answer_all(), for_s=0)

    def _run_in_slices(self, work: Iterator[None], for_s: float) -> None:
        """Does slices for `for_s` now, and for `SEARCH_US_MAX` in each further iteration of the loop."""
        ends_s = self._loop.time() + for_s
        for _ in work:
            if self._loop.time() >= ends_s:
                self._loop.call_soon(self._run_in_slices, work, SEARCH_US_MAX / 1e6)
                return

    def _answer_all(self) -> Iterator[None]:
        try:
            while queries := list(self._waiting):
                status = self._health.status()
                yield from self._add_names(status, queries[0].deadline_s)
                for query in queries:
                    shown = self._shown(status, query.rights)
                    self._daemon.clients.send(query.connection, QueryAnswer(query.number, shown))
                del self._waiting[: len(queries)]
        finally:
            self._waiting.clear()  # after an error, the next query has to start this again

    def _shown(self, status: ReplicaStatus, rights: Rights) -> ReplicaStatus:
        shown = confine_status(status, rights)
        if rights.is_confined and self._daemon.core is not None:
            shown["deadlocks"] = self._daemon.core.deadlocks.shown(rights)
        return shown

    def _add_names(self, status: ReplicaStatus, deadline_s: float) -> Iterator[None]:
        core = self._daemon.core
        if core is None:
            return
        for quota in status["quotas"]:
            quota["largest"] = []
        for quota in status["quotas"]:
            for _ in name_largest_objects(core.machine, quota):
                if self._loop.time() >= deadline_s:
                    return
                yield

# SPDX-License-Identifier: Apache-2.0
"""Delays a report while the leader has answered a release that it has not applied yet.

The report would otherwise show a lock as held, although its holder knows that it is free.
"""

from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from dthreading.wire.messages import Query
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.early_releases import EarlyReleases

__all__ = ["DelayedQueries"]


class _DelayedQuery(NamedTuple):
    release: bytes
    """The encoded release that it waits for, by which that is found among the pending commands."""
    connection: int
    query: Query


class DelayedQueries:
    """The queries that wait for an early release. None waits long, since a leader without a majority steps down."""

    def __init__(self, clients: ClientTable) -> None:
        self._clients = clients
        self.waiting: deque[_DelayedQuery] = deque()
        """Oldest first."""

    def delay(self, connection: int, query: Query, releases: EarlyReleases) -> bool:
        """Keeps the query, and returns True, if the last early release is not applied yet."""
        if releases.last not in self._clients.pending:
            return False
        releases.flush()
        self.waiting.append(_DelayedQuery(releases.last, connection, query))
        return True

    def take_due(self, *, leads: bool) -> Iterator[tuple[int, Query]]:
        """Removes and yields each query whose release is applied, with its connection. Without `leads`, all are due."""
        while self.waiting:
            release, connection, query = self.waiting[0]
            if leads and release in self._clients.pending:
                return
            self.waiting.popleft()
            yield connection, query

# SPDX-License-Identifier: Apache-2.0
"""Answers status and inspection queries from one replica's own state, without a quorum, so perhaps slightly stale."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from dthreading.wire.admin.answers import ShownObject
from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.messages import MoveOn, Query, QueryAnswer
from dthreading.wire.versions import CLASSES_SINCE, MACHINE_VERSION, REQUEST_LOG_SINCE
from replicas.machine.core import Machine
from replicas.machine.log_commands import Logged, Requested
from replicas.machine.reports.inspection import SEARCHED_AT_ONCE, search_objects, totals_of
from replicas.objects.clock import HostClocks
from replicas.objects.kinds.user_object import UserObject
from replicas.paxos.consensus import Consensus, Role
from replicas.replica.admin import operator_commands
from replicas.replica.admin.observer import OBJECTS_QUERY, Observer
from replicas.replica.admin.report_errors import check_report_query, containing_bugs
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.early_releases import EarlyReleases
from replicas.replica.members import class_requests
from replicas.replica.members.membership import Membership
from replicas.replica.output import ReplicaOutput

__all__ = ["SEARCH_US_MAX", "SILENCE_US_MAX", "Queries", "needs_leader", "role_of", "status"]

SEARCH_US_MIN: Final = 10_000
"""An iteration searches for at least this long, or the pauses between iterations would take longer than the search."""

SEARCH_US_MAX: Final = 100_000
"""After searching for this long, an iteration begins no further slice. It is far below the election timeout."""

SILENCE_US_MAX: Final = 3_000_000
"""How long a client waits for its search without a message. A command gives up after 5 s of silence. The live page
of another replica accepts no message but the answer, and has given up after 3 s.
"""

_ROLES: Final = {Role.LEADER: "leader", Role.LEARNER: "newcomer"}


def role_of(paxos: Consensus) -> str:
    """The replica's role, as operators see it."""
    return _ROLES.get(paxos.role, "follower")


def status(paxos: Consensus, machine: Machine, clients: ClientTable, snapshot_slot: int) -> ReplicaStatus:
    """What `dthreading status` shows of a replica, besides what only its daemon knows."""
    return {
        "replica": paxos.replica,
        "machine_version": MACHINE_VERSION,
        "group_machine_version": machine.limits.machine_version,
        "waiting_for_upgrade": _waiting_for_upgrade(machine),
        "role": role_of(paxos),
        "epoch": paxos.configuration.epoch,
        "leader": paxos.leader,
        "ballot": list(paxos.ballot),
        "chosen": paxos.chosen,
        "applied": machine.applied,
        "snapshot": snapshot_slot,
        "digest": machine.digest.hex(),
        "connections": len(clients.connections),
        "pending": len(clients.pending),
        **totals_of(machine),
    }


def _waiting_for_upgrade(machine: Machine) -> int:
    """Counts the calls of users' classes that are not run until the group has left machine version `CLASSES_SINCE`."""
    if machine.limits.machine_version != CLASSES_SINCE:
        return 0
    waiters = (waiter for session in machine.sessions.values() for waiter in session.waits.values())
    return sum(isinstance(waiter.owner, UserObject) for waiter in waiters)


def needs_leader(query: Query) -> bool:
    """Whether the query can be answered only while this replica is in touch with a leader, or is the leader."""
    return query.name in operator_commands.QUERIES or query.name.startswith(class_requests.PREFIX)


class _DelayedQuery(NamedTuple):
    """A query that waits until an early release, which was answered before it was chosen, is applied.

    Before that, the query's answer would show the lock as held.
    """

    release: bytes
    """The encoded release, by which it is found among the pending commands."""
    connection: int
    query: Query


@dataclass
class _Search:
    """A query for a list of objects, in a state that has too many to search them in one step."""

    connection: int
    query: Query
    machine: Machine
    """The state that is searched, even if a snapshot replaces it meanwhile."""
    slices: Iterator[list[ShownObject] | None]
    silent_since_us: int


class _Submit(Protocol):
    def __call__(self, *commands: Logged) -> None:
        """Puts the commands into the log."""


class Queries:
    """Routes operators' queries to the part of the replica that answers them.

    `read_status` and `observer` return the replica's present status and `Observer`.
    """

    def __init__(
        self,
        clients: ClientTable,
        members: Membership,
        submit: _Submit,
        read_status: Callable[[], ReplicaStatus],
        observer: Callable[[], Observer],
        *,
        clocks: Callable[[], HostClocks],
    ) -> None:
        self._clients = clients
        self._members = members
        self._submit = submit
        self._read_status = read_status
        self._observer = observer
        self._clocks = clocks
        self.commands = operator_commands.OperatorCommands()
        self.delayed: list[_DelayedQuery] = []
        self.searches: list[_Search] = []
        """The unfinished searches, oldest first. While there are any, `continue_searches` should be called soon."""
        self._searched_until_us = 0  # when the last slice ended

    def ask(
        self,
        connection: int,
        query: Query,
        machine: Machine,
        releases: EarlyReleases | None,
        now_ms: int,
        output: ReplicaOutput,
    ) -> None:
        """Answers a query, now or later. `releases` is None unless this replica leads.

        Raises ProtocolError if the query is unknown, or its arguments are wrong.
        """
        if self._members.is_query(query.name):
            self._members.asked(connection, query, now_ms, output)
        elif query.name in operator_commands.QUERIES:
            self._submit(*self.commands.ask(connection, query, machine))
        elif query.name == "record":
            self._record(connection, query, machine, output)
        elif query.name == "status":
            output.to_clients.append((connection, QueryAnswer(query.number, self._read_status())))
        else:
            check_report_query(query)
            if releases is not None and releases.last in self._clients.pending:
                # A release has been answered early, and the state does not show it yet.
                releases.flush()
                self.delayed.append(_DelayedQuery(releases.last, connection, query))
            else:
                self._inspect(connection, query, machine, output)

    def gone(self, connection: int) -> None:
        """Forgets the commands and searches of a connection that has ended."""
        self.commands.gone(connection)
        self.searches = [search for search in self.searches if search.connection != connection]

    def _inspect(self, connection: int, query: Query, machine: Machine, output: ReplicaOutput) -> None:
        """Answers a query about the replicated state, or adds it to `searches`."""
        if query.name == OBJECTS_QUERY and len(machine.registry.objects) > SEARCHED_AT_ONCE:
            slices = search_objects(machine, *query.arguments)
            self.searches.append(_Search(connection, query, machine, slices, self._clocks().steady_us))
        else:
            with containing_bugs(connection, query, output):
                output.to_clients.append((connection, self._observer().answer(machine, query)))

    def continue_searches(self, output: ReplicaOutput) -> None:
        """Does slices for as long as has passed since the last slice, between `SEARCH_US_MIN` and `SEARCH_US_MAX`.

        Searches thus get about half of a busy replica's time, and delay the calls of a quiet replica only briefly.
        """
        began_us = self._clocks().steady_us
        passed_us = began_us - self._searched_until_us
        deadline_us = began_us + min(max(passed_us, SEARCH_US_MIN), SEARCH_US_MAX)
        while self.searches:
            self._continue_oldest_search(output)
            self._searched_until_us = self._clocks().steady_us
            if self._searched_until_us >= deadline_us:
                break
        self._restart_timeouts(self._searched_until_us, output)

    def _continue_oldest_search(self, output: ReplicaOutput) -> None:
        """Does one slice, or answers the query after the last."""
        search = self.searches.pop(0)
        with containing_bugs(search.connection, search.query, output):
            listed = next(search.slices)
            if listed is None:
                self.searches.insert(0, search)
            else:
                self._observer().complete_objects(search.machine, listed)
                output.to_clients.append((search.connection, QueryAnswer(search.query.number, listed)))

    def _restart_timeouts(self, now_us: int, output: ReplicaOutput) -> None:
        """Sends `MoveOn` to the clients of slow searches. It is the only message that every release's commands skip."""
        for search in self.searches:
            if now_us - search.silent_since_us >= SILENCE_US_MAX:
                search.silent_since_us = now_us
                output.to_clients.append((search.connection, MoveOn("the search is still running")))

    def _record(self, connection: int, query: Query, machine: Machine, output: ReplicaOutput) -> None:
        """Logs an operator's request, and passes it on to the others. It does not wait: a backup needs no majority."""
        line = operator_commands.request_line(query)
        output.notices.append(line)
        if machine.limits.machine_version >= REQUEST_LOG_SINCE:
            self._submit(Requested(line, self._read_status()["replica"]))
        output.to_clients.append((connection, QueryAnswer(query.number, value=True)))

    def answer_delayed(self, machine: Machine, leads: bool, output: ReplicaOutput) -> None:
        """Answers the delayed queries whose release has been applied, or all of them if this replica no longer leads.

        No query waits long, because a leader that cannot reach a majority steps down.
        """
        while self.delayed:
            release, connection, query = self.delayed[0]
            if leads and release in self._clients.pending:
                return
            del self.delayed[0]
            self._inspect(connection, query, machine, output)

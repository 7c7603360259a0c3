# SPDX-License-Identifier: Apache-2.0
"""Answers status and inspection queries from one replica's own state, without a quorum, so perhaps slightly stale."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.auth.rights import Rights
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.messages import Query, QueryAnswer
from replicas.machine.core import Machine
from replicas.machine.reports.inspection import WAITERS_MAX, holder_of
from replicas.objects.base import Replicated
from replicas.objects.kinds.queue_contents import QueueContents
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.machine_limits import CLASSES_SINCE, MACHINE_VERSION
from replicas.paxos.consensus import Consensus, Role
from replicas.replica.admin import operator_commands
from replicas.replica.admin.ages import Ages
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.clients.early_releases import EarlyReleases
from replicas.replica.leases.leader_tasks import LeaderTasks
from replicas.replica.members import class_requests
from replicas.replica.members.membership import Membership
from replicas.replica.output import ReplicaOutput

__all__ = ["Observer", "Queries", "needs_leader", "role_of", "status"]

COUNTED_AT_ONCE: Final = 500
"""Sessions that `counts_in_jeopardy` counts in one step, which takes a quarter of a millisecond."""

_ROLES: Final = {Role.LEADER: "leader", Role.LEARNER: "newcomer"}


def role_of(paxos: Consensus) -> str:
    """The name of its role, for people."""
    return _ROLES.get(paxos.role, "follower")


def status(paxos: Consensus, machine: Machine, clients: ClientTable, snapshot_slot: int) -> dict[str, Any]:
    """What `dthreading status` shows of a replica, besides what only its shell knows."""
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
        **machine.describe("status"),
    }


def _waiting_for_upgrade(machine: Machine) -> int:
    """The calls of users' classes that this replica does not run while the group has machine version 2."""
    if machine.limits.machine_version != CLASSES_SINCE:
        return 0
    waiters = (waiter for session in machine.sessions.values() for waiter in session.waits.values())
    return sum(isinstance(waiter.owner, UserObject) for waiter in waiters)


def needs_leader(query: Query) -> bool:
    """Whether only a replica that can reach the log may take it."""
    return query.name in operator_commands.QUERIES or query.name.startswith(class_requests.PREFIX)


class Queries:
    """Takes operators' queries. `submit` puts commands into the log; `status` and `observer` are the replica's."""

    def __init__(
        self, clients: ClientTable, members: Membership, submit: Callable[..., None],
        status: Callable[[], dict[str, Any]], observer: Callable[[], Observer],
    ) -> None:  # fmt: skip
        self._clients, self._members, self._submit = clients, members, submit
        self._status, self._observer = status, observer
        self.commands = operator_commands.OperatorCommands()
        self.delayed: list[tuple[bytes, int, Query]] = []
        """Queries that wait until a release that was answered early is applied, each with it and its connection."""

    def ask(
        self, connection: int, query: Query, machine: Machine, releases: EarlyReleases | None, now_ms: int,
        output: ReplicaOutput,
    ) -> None:  # fmt: skip
        """Answers, now or later; raises ProtocolError for an unknown query. Only a leader has `releases`."""
        if self._members.is_query(query.name):
            self._members.asked(connection, query, now_ms, output)
        elif query.name in operator_commands.QUERIES:
            self._submit(*self.commands.ask(connection, query, machine))
        elif query.name == "status":
            output.to_clients.append((connection, QueryAnswer(query.number, self._status())))
        elif releases is not None and releases.last in self._clients.pending:
            releases.flush()
            self.delayed.append((releases.last, connection, query))
        else:
            output.to_clients.append((connection, self._observer().answer(machine, query)))

    def answer_delayed(self, machine: Machine, leads: bool, output: ReplicaOutput) -> None:
        """Answers those whose release is applied. Without a majority a leader steps down, so none waits long."""
        while self.delayed:
            release, connection, query = self.delayed[0]
            if leads and release in self._clients.pending:
                return
            del self.delayed[0]
            try:
                output.to_clients.append((connection, self._observer().answer(machine, query)))
            except (TypeError, ProtocolError):
                reason = f"{query.name!r} was asked with arguments that it does not take"
                output.disconnect.append((connection, reason))
                self._clients.gone(connection)


class Observer(NamedTuple):
    """What one replica knows besides the state: ages of holds and waits and, if it leads, which sessions are silent."""

    ages: Ages
    leadership: LeaderTasks | None
    now_ms: int
    slow: Callable[[], Iterable[tuple[Replicated, str, float]]]
    """Gives the objects whose methods take long, each with the method and its seconds."""

    def answer(self, machine: Machine, query: Query) -> QueryAnswer:
        """The answer to a query about the replicated state. Raises ProtocolError if there is no such query."""
        try:
            if query.name == "endangered":
                value = self.sessions_in_jeopardy(machine, *query.arguments)
            else:
                value = machine.describe(query.name, query.arguments)
        except (KeyError, TypeError):
            arguments = len(query.arguments)
            raise ProtocolError(f"no question {query.name!r} with {arguments} arguments is known") from None
        self.complete(value)
        if query.name == "locks":
            running = {(one.namespace, one.name): {"method": name, "for_s": took} for one, name, took in self.slow()}
            for shown in value:
                if (place := (shown["namespace"], shown["name"])) in running:
                    shown["running"] = running[place]
                if isinstance(queue := machine.registry.objects.get(place), QueueContents):
                    self._complete_queue(machine, queue, shown)
        return QueryAnswer(query.number, value)

    def _complete_queue(self, machine: Machine, queue: QueueContents, shown: dict[str, Any]) -> None:
        """Adds the ages of its backlog. Each open block becomes a holder, in the place of its session."""
        if queue.size:
            shown["oldest"] = self.ages.of_oldest(queue, self.now_ms).told()
            shown["unserved_s"] = self.ages.unserved_ms(queue, self.now_ms) / 1000
        blocks = (
            holder_of(machine, {"session": session, "thread": one.thread, "block_items": len(one.entries)})
            | self.ages.of_delivery(queue, ticket, self.now_ms).told()
            for session, taker in queue.deliveries.takers.items()
            for ticket, one in taker.items.items()
            if one.is_block
        )
        holders = sorted(islice(blocks, min(queue.deliveries.in_blocks, WAITERS_MAX)), key=lambda one: -one["for_s"])
        for holder in holders:
            self._add(holder)
        sessions = {holder["session"] for holder in holders}
        shown["holders"] = [*holders, *(one for one in shown["holders"] if one["session"] not in sessions)][
            :WAITERS_MAX
        ]

    def counts_in_jeopardy(self, machine: Machine) -> Iterator[int]:
        """How many sessions this leader has not heard for half a lease, as partial counts that are each quick."""
        if self.leadership is not None:
            sessions = tuple(machine.sessions)
            for start in range(0, len(sessions), COUNTED_AT_ONCE):
                yield self.leadership.count_in_jeopardy(sessions[start : start + COUNTED_AT_ONCE], self.now_ms)

    def sessions_in_jeopardy(self, machine: Machine, most: int, namespaces: Any) -> list[dict[str, Any]]:
        """The sessions of these namespaces that a leader has not heard of for half a lease."""
        leadership, rights = self.leadership, Rights(namespaces=tuple(map(str, namespaces)))
        silent = [
            session.id
            for session in machine.sessions.values()
            if leadership is not None
            and leadership.jeopardy_ms(session.id, self.now_ms) is not None
            and not rights.forbids_namespace(session.namespace)
        ]
        return [machine.describe("sessions", (session,))[0] for session in silent[: min(most, OBJECTS_LISTED_MAX)]]

    def complete(self, value: Any) -> None:
        """Adds ages and remaining leases to descriptions of objects or sessions."""
        for known in value if isinstance(value, list) else ():
            for party in (*known.get("holders", ()), *known.get("waiters", ()), known):
                self._add(party)

    def _add(self, party: dict[str, Any]) -> None:
        if "session" not in party:
            return
        slot, fence = party.pop("slot", None), party.pop("fence", None)
        if slot is not None:
            party |= self.ages.of_slot(slot, self.now_ms).told()
        elif fence is not None:
            party |= self.ages.of_fence(fence, self.now_ms).told()
        left_ms = None if self.leadership is None else self.leadership.jeopardy_ms(party["session"], self.now_ms)
        if left_ms is not None:
            party["lease_left_s"] = left_ms / 1000

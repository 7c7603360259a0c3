# SPDX-License-Identifier: Apache-2.0
"""Answers status and inspection queries from one replica's own state, without a quorum, so perhaps slightly stale."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.auth.rights import Rights
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.messages import Answer, Query
from replicas.machine.core import Machine
from replicas.objects.base import Replicated
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.machine_limits import CLASSES_SINCE, MACHINE_VERSION
from replicas.paxos.consensus import Consensus, Role
from replicas.replica.admin.ages import Ages
from replicas.replica.clients.client_table import ClientTable
from replicas.replica.leases.leader_duties import LeaderTasks

__all__ = ["Observer", "add_slow", "answer", "role_of", "status"]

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


def answer(machine: Machine, query: Query, observer: Observer) -> Answer:
    """The answer to a query about the replicated state.

    Raises:
        ProtocolError: there is no such query.

    """
    try:
        if query.question == "endangered":
            value = observer.sessions_in_jeopardy(machine, *query.arguments)
        else:
            value = machine.describe(query.question, query.arguments)
    except (KeyError, TypeError):
        arguments = len(query.arguments)
        raise ProtocolError(f"no question {query.question!r} with {arguments} arguments is known") from None
    observer.complete(value)
    return Answer(query.number, value)


def add_slow(objects: list[dict[str, Any]], slow: Iterable[tuple[Replicated, str, float]]) -> None:
    """Adds to the descriptions of objects which of their methods take long."""
    running = {(known.namespace, known.name): {"method": method, "for_s": seconds} for known, method, seconds in slow}
    for shown in objects:
        if (place := (shown["namespace"], shown["name"])) in running:
            shown["running"] = running[place]


class Observer:
    """What one replica knows besides the state: ages of holds and waits and, if it leads, which sessions are silent.

    Args:
        ages: its samples of the state.
        leadership: None while it does not lead.
        now_ms: the time of the query.

    """

    def __init__(self, ages: Ages, leadership: LeaderTasks | None, now_ms: int) -> None:
        self._ages = ages
        self._leadership = leadership
        self._now_ms = now_ms

    def sessions_in_jeopardy(self, machine: Machine, most: int, namespaces: Any) -> list[dict[str, Any]]:
        """The sessions of these namespaces that a leader has not heard of for half a lease."""
        leadership, rights = self._leadership, Rights(namespaces=tuple(map(str, namespaces)))
        silent = [
            session.id
            for session in machine.sessions.values()
            if leadership is not None
            and leadership.jeopardy_ms(session.id, self._now_ms) is not None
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
            party |= self._ages.of_slot(slot, self._now_ms).told()
        elif fence is not None:
            party |= self._ages.of_fence(fence, self._now_ms).told()
        left_ms = None if self._leadership is None else self._leadership.jeopardy_ms(party["session"], self._now_ms)
        if left_ms is not None:
            party["lease_left_s"] = left_ms / 1000

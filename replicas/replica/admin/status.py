# SPDX-License-Identifier: Apache-2.0
"""The part of a replica's status that its core knows."""

from __future__ import annotations

from typing import Final

from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.versions import CLASSES_SINCE, MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.machine.reports.inspection import totals_of
from replicas.objects.kinds.user_object import UserObject
from replicas.paxos.consensus import Consensus, Role
from replicas.replica.clients.client_table import ClientTable

__all__ = ["role_of", "status_of"]

_ROLES: Final = {Role.LEADER: "leader", Role.LEARNER: "newcomer"}


def role_of(paxos: Consensus) -> str:
    """The replica's role, as operators see it."""
    return _ROLES.get(paxos.role, "follower")


def status_of(paxos: Consensus, machine: Machine, clients: ClientTable, snapshot_slot: int) -> ReplicaStatus:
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

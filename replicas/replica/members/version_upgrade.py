# SPDX-License-Identifier: Apache-2.0
"""Upgrades a group to the newest machine version, once every member has reported that it knows it."""

from __future__ import annotations

import zlib
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from dthreading.wire.limits import COMMAND_BYTES_MAX
from dthreading.wire.messages import Attach, Call, Query, ToReplica
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.objects import KINDS
from replicas.objects.machine_limits import CLASSES_SINCE, MACHINE_VERSION
from replicas.paxos.consensus import Consensus
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import MemberQuery

__all__ = ["KNOWS", "VersionUpgrade", "needs_newest_version"]

KNOWS: Final = "objects.knows"
"""A follower's report to its leader. It has the form of a query, since leaders of all versions tolerate those."""

SAY_MS: Final = 250
"""How often it is sent."""

_NEWER: Final = frozenset(
    {"call", "look"} | {name for cls in KINDS.values() for name, one in cls.operations.items() if one.since > 1}
)
"""Operations that a group of an older version does not serve."""


def needs_newest_version(message: ToReplica) -> bool:
    """Whether a client asks for what older machine versions do not have."""
    match message:
        case Call(operation=operation):
            return operation in _NEWER
        case Attach(kind=kind):
            return kind in KINDS and KINDS[kind].since > 1
    return isinstance(message, Query) and message.question == "objects.add"


class VersionUpgrade:
    """One replica's side: a follower reports its version, and a leader makes the change."""

    def __init__(self, paxos: Consensus, submit: Callable[[log_commands.Logged], None]) -> None:
        self._paxos = paxos
        self._submit = submit
        self._heard: dict[int, int] = {}
        """By replica, the time of its last report. One that is restarted with older code stops reporting."""
        self._say_ms = self._now_ms = 0
        self._offered = 0
        """The slot in which this leader's state is to be adopted; -1: it is too large."""

    def knows(self, source: int, *version: object) -> None:
        """Records the newest version that a replica knows."""
        if version == (MACHINE_VERSION,):
            self._heard[source] = self._now_ms

    def missing(self, machine: Machine) -> list[int]:
        """The replicas that a leader waits for."""
        others = [
            one for one in (*self._paxos.configuration.ids, *machine.roster.learners) if one != self._paxos.replica
        ]
        return [one for one in others if one not in self._heard or self._now_ms - self._heard[one] > 4 * SAY_MS]

    def tick(self, machine: Machine, now_ms: int, output: ReplicaOutput) -> None:
        """To be called often, while the group has an older version."""
        paxos, self._now_ms = self._paxos, now_ms
        if paxos.leader not in {None, paxos.replica} and now_ms >= self._say_ms:
            assert paxos.leader is not None
            self._say_ms = now_ms + SAY_MS
            output.send_now.append((paxos.leader, MemberQuery(0, KNOWS, (MACHINE_VERSION,))))
        present = paxos.configuration
        if not paxos.ready or paxos.changing or present.epoch != machine.configuration_epoch or self.missing(machine):
            return
        alone = len(present.members) == 1 and not machine.roster.learners
        if machine.limits.machine_version == CLASSES_SINCE and not alone and not self._is_adopted(machine, output):
            return
        settings = replace(machine.limits, machine_version=MACHINE_VERSION).to_settings()
        if paxos.reconfigure(present._replace(epoch=present.epoch + 1, settings=settings)) is not None:
            output.notices.append(f"all members know machine version {MACHINE_VERSION}: the group goes on to it")

    def _is_adopted(self, machine: Machine, output: ReplicaOutput) -> bool:
        """Calls of users' classes in a log of version 2 are journalled, not run, so each replica's state depends on
        where its snapshot ends. Before they are run, all take the leader's.
        """
        if self._offered and self._offered == machine.adopted:
            return True
        if 0 <= self._offered <= machine.applied == self._paxos.last_proposed:
            adopt = log_commands.Adopt(machine.applied, zlib.compress(machine.dump(), 1))
            self._offered = machine.applied + 1 if len(log_commands.codec.encode(adopt)) <= COMMAND_BYTES_MAX else -1
            if self._offered > 0:
                self._submit(adopt)
            else:
                output.notices.append(
                    "objects of users' classes wait: the group's state is too large to be upgraded in place, so make a"
                    " new group of it with `dthreading backup` and `dthreading-server --restore`"
                )
        return False

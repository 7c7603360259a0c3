# SPDX-License-Identifier: Apache-2.0
"""Upgrades a group to the newest machine version that every member has reported to know.

The embedded group upgrades on demand, and only as far as a client needs, since older code may have to start it next.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable
from dataclasses import replace
from math import inf
from typing import Final

from dthreading.wire.handles import FLAGS_SINCE, flags_of
from dthreading.wire.kinds.resizing import RESIZE_SINCE
from dthreading.wire.limits import COMMAND_BYTES_MAX
from dthreading.wire.messages import Attach, Call, Lifetime, Query, ToReplica
from dthreading.wire.notes import NOTES_SINCE, note_in
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.kinds.container_batches import has_large_batch
from replicas.objects.kinds.queue import Queue
from replicas.objects.machine_limits import CLASSES_SINCE, CLOCK_SINCE, MACHINE_VERSION, WORKERS_SINCE
from replicas.objects.resizable import Resizable
from replicas.paxos.consensus import Consensus
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import MemberQuery

__all__ = ["KNOWS", "VersionUpgrade"]

KNOWS: Final = "objects.knows"
"""A follower's report to its leader. It has the form of a query, since leaders of all versions tolerate those."""

SAY_MS: Final = 250
"""How often it is sent."""

REPORT_VALID_MS: Final = 4 * SAY_MS
"""How long a report counts. A replica that is restarted with older code stops sending it."""


def _needs() -> dict[str, dict[str, int]]:
    """By operation and kind, the version that a call needs, for the calls that version 1 does not serve."""
    needs: dict[str, dict[str, int]] = {}
    for kind, cls in KINDS.items():
        for name, operation in cls.operations.items():
            if (version := max(cls.since, operation.since)) > 1:
                needs.setdefault(name, {})[kind] = version
    del needs["fail_block"]  # an `end_block` follows it: see `Queue.version_to_serve`
    return needs


_NEEDS: Final = _needs()


class VersionUpgrade:
    """One replica's side: a follower reports its versions, and a leader makes the change."""

    def __init__(self, paxos: Consensus, submit: Callable[[log_commands.Logged], None]) -> None:
        self.wanted = 0
        """The version that this replica would have the group go on to."""
        self.holds_back = False
        """Whether calls must wait, because one of them needs an upgrade that could not be proposed yet."""
        self._paxos = paxos
        self._submit = submit
        self._heard: dict[tuple[int, int], int] = {}
        """By replica and version, the time of the last report."""
        self._attaching: dict[tuple[int, int], Attach] = {}
        """By session and handle, each `Attach` that may not be applied yet."""
        self._making: dict[tuple[str, str], Attach] = {}
        """By namespace and name, the first of those that makes a semaphore or queue."""
        self._closing: set[int] = set()
        """The sessions whose `Close` may not be applied yet. The `Expire` for their process's exit changes nothing."""
        self._say_ms = self._now_ms = 0
        self._offered = 0
        """The slot in which this leader's state is to be adopted; -1: it is too large."""

    def note_demand(self, message: ToReplica, machine: Machine, output: ReplicaOutput) -> None:
        """Upgrades the group ahead of a client's message, if its present version cannot serve that."""
        needed = 0
        if type(message) is Call:
            kind, target = self._target_of(message, machine)
            if kinds := _NEEDS.get(message.operation):
                needed = kinds.get(kind, 0)
                if message.operation in {"update", "splice", "stage"} and has_large_batch(message.arguments):
                    needed = CLOCK_SINCE  # to apply it in parts
            if isinstance(target, Queue):
                needed = max(needed, target.version_to_serve(message.operation, message.arguments))
        elif type(message) is Attach and message.kind in KINDS:
            self._attaching[message.session, message.handle] = message
            needed = KINDS[message.kind].version_needed(message.arguments)
            needed = max(needed, self._version_to_admit(message, machine))
        elif type(message) is Attach and message.create and note_in(message):
            needed = NOTES_SINCE
        elif type(message) is Query and message.name == "objects.add":
            needed = WORKERS_SINCE
        if needed == CLASSES_SINCE:
            needed = WORKERS_SINCE  # no group goes on to version 2 any more
        self._demand(needed, machine, output)

    def note_end(self, ended: int, machine: Machine, output: ReplicaOutput, *, is_closed: bool) -> None:
        """Upgrades the group ahead of a session's end, if it loses tasks that a later `join` may have to report."""
        session = None if ended in self._closing else machine.sessions.get(ended)
        if is_closed:
            self._closing.add(ended)
        for queue in () if session is None else session.holdings.values():
            has_tasks = isinstance(queue, Queue) and not queue.redelivers and ended in queue.deliveries
            if has_tasks and not (is_closed and machine.is_alone(ended, queue)):
                self._demand(NOTES_SINCE, machine, output)

    def _demand(self, needed: int, machine: Machine, output: ReplicaOutput) -> None:
        if needed > max(1, self.wanted, machine.limits.machine_version):
            self.wanted, self.holds_back = needed, True
            self.advance(machine, output)

    def _version_to_admit(self, wanted: Attach, machine: Machine) -> int:
        """The version that is needed if the object has other arguments, or is about to be made with others."""
        found = machine.registry.find(wanted.namespace, wanted.name)
        if found is None and issubclass(KINDS[wanted.kind], Resizable) and wanted.lifetime != Lifetime.PRIVATE:
            first = self._making.setdefault((wanted.namespace, wanted.name), wanted)
            has_flags = flags_of(first.handle) or flags_of(wanted.handle)
            return FLAGS_SINCE if has_flags and first.arguments != wanted.arguments else 0
        if isinstance(found, Resizable) and found.kind == wanted.kind:
            return found.version_to_admit(wanted)
        return RESIZE_SINCE if found and found.kind == wanted.kind and found.differs_in_limit(wanted.arguments) else 0

    def _target_of(self, call: Call, machine: Machine) -> tuple[str, Replicated | None]:
        """The kind of the call's object, and that object if it exists. Its `Attach` may not be applied yet."""
        session = machine.sessions.get(call.session)
        if session is not None and isinstance(target := session.handles.get(call.handle), Replicated):
            return target.kind, target
        wanted = self._attaching.get((call.session, call.handle))
        return ("", None) if wanted is None else (wanted.kind, machine.registry.find(wanted.namespace, wanted.name))

    def knows(self, source: int, *arguments: object) -> None:
        """Records that a replica knows a version, and so all the earlier ones."""
        match arguments:
            case (int(newest),):
                for version in range(WORKERS_SINCE, min(newest, MACHINE_VERSION) + 1):
                    self._heard[source, version] = self._now_ms

    def missing(self, machine: Machine, version: int) -> list[int]:
        """The replicas that a leader waits for before the group can go on to that version."""
        replicas = (*self._paxos.configuration.ids, *machine.roster.learners)
        oldest_ms = self._now_ms - REPORT_VALID_MS
        return [
            one for one in replicas if one != self._paxos.replica and self._heard.get((one, version), -inf) < oldest_ms
        ]

    def tick(self, machine: Machine, now_ms: int, output: ReplicaOutput) -> None:
        """To be called often."""
        leader, self._now_ms = self._paxos.leader, now_ms
        for session, handle in tuple(self._attaching):
            if session not in machine.sessions or handle <= machine.sessions[session].handle_top:
                del self._attaching[session, handle]
        self._closing = {session for session in self._closing if session in machine.sessions}
        self._making = {key: one for key, one in self._making.items() if (one.session, one.handle) in self._attaching}
        if leader is not None and leader != self._paxos.replica and now_ms >= self._say_ms:
            self._say_ms = now_ms + SAY_MS
            # One report for each version: a leader of release 0.2.0 counts only those that name its own.
            output.send_now += [(leader, MemberQuery(0, KNOWS, (version,))) for version in self._ahead(machine)]
        self.advance(machine, output)

    def _ahead(self, machine: Machine) -> range:
        """The versions that the group might go on to, the newest first."""
        return range(self.wanted, max(machine.limits.machine_version, CLASSES_SINCE), -1)

    def advance(self, machine: Machine, output: ReplicaOutput) -> None:
        """Proposes an upgrade, if this replica leads and one is possible now."""
        paxos, present = self._paxos, self._paxos.configuration
        version = next((version for version in self._ahead(machine) if not self.missing(machine, version)), 0)
        alone = len(present.members) == 1 and not machine.roster.learners
        self.holds_back = self.holds_back and alone and version > 0
        if not version or not paxos.ready or paxos.changing or present.epoch != machine.configuration_epoch:
            return
        if machine.limits.machine_version == CLASSES_SINCE and not alone and not self._is_adopted(machine, output):
            return
        settings = replace(machine.limits, machine_version=version).to_settings()
        if paxos.reconfigure(present._replace(epoch=present.epoch + 1, settings=settings)) is not None:
            self.holds_back = False
            output.notices.append(f"all members know machine version {version}: the group goes on to it")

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

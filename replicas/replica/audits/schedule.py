# SPDX-License-Identifier: Apache-2.0
"""Decides when a leader logs an `Audit`, and which parts of the state it covers.

Audits come after a time or a number of entries, and less often after one of a high *weight*, which measures the size of
its parts. During a *hunt*, for the object in which a replica differs, they come quickly and are large.
"""

from typing import Final

from replicas.machine.audit import PIECE, AuditCursor
from replicas.machine.core import Machine
from replicas.machine.log_commands import codec
from replicas.paxos.consensus import Consensus

__all__ = ["AUDIT_MS", "HUNT_MS", "AuditSchedule"]

AUDIT_MS: Final = 10_000
"""How long after an audit the next one is due, if anything was applied since."""

AUDIT_ENTRIES: Final = 4096
"""An audit is also due after this many entries, so a busy group compares more often. An audit costs about a
millisecond, which is then a quarter of a microsecond for each entry.
"""

WEIGHT_PER_MS: Final = 2048
"""The pause after an audit lasts at least its weight divided by this, in milliseconds. One part may be a queue of a
million items, and auditing should take a few percent of a core at most.
"""

WEIGHT_PER_ENTRY: Final = 128
"""Likewise, after a heavy audit, its weight divided by this takes the place of `AUDIT_ENTRIES`."""

HUNT_MS: Final = 30_000
"""How long a hunt lasts. Seconds suffice for 100,000 objects."""

HUNT_STEP_MS: Final = 100
"""The interval between two audits of a hunt."""

HUNT_PIECE: Final = 8 * PIECE
"""What one audit of a hunt covers: less than ten milliseconds' work."""


class AuditSchedule:
    """The times of audits. Every replica keeps them up to date, since it may come to lead.

    Args:
        paxos: knows who is a member. If its replicas do not speak to each other, there are no audits.
        audit_ms: how long after an audit the next one is due; 0: a leader begins none.

    """

    def __init__(self, paxos: Consensus, audit_ms: int, now_ms: int) -> None:
        self.last_slot = 0
        """The slot from which new entries are counted. `take_due` sets it, and the auditor does at each audit."""
        self._paxos = paxos
        self._audit_ms = audit_ms if paxos.has_peers else 0
        self._cursor = AuditCursor()
        self._next_ms = now_ms + audit_ms
        self._weight = 0  # of the newest audit that was digested
        self._rest_until_ms = 0  # the end of the pause that this weight asks for
        self._hunt_until_ms = 0
        self._hunted: set[int] = set()  # replicas that a hunt was started for

    def take_due(self, machine: Machine, now_ms: int) -> list[bytes]:
        """Returns the audit that the leader is to propose now, if one is due, and schedules the next."""
        is_hunting = now_ms < self._hunt_until_ms
        if not self._is_due(machine.applied - self.last_slot, now_ms, is_hunting=is_hunting):
            return []
        self.last_slot = machine.applied
        if is_hunting:
            self._next_ms = now_ms + HUNT_STEP_MS
            piece = HUNT_PIECE
        else:
            self._next_ms = now_ms + self._audit_ms
            piece = PIECE
        if len(self._paxos.configuration.members) == 1 and not machine.roster.learners:
            return []  # there is nobody to compare with
        return [codec.encode(self._cursor.next(machine, piece))]

    def _is_due(self, new_entries: int, now_ms: int, *, is_hunting: bool) -> bool:
        if not self._audit_ms:
            return False
        if not new_entries and not is_hunting:
            return False
        if new_entries >= max(AUDIT_ENTRIES, self._weight // WEIGHT_PER_ENTRY):
            return True
        if now_ms < self._next_ms:
            return False
        return is_hunting or now_ms >= self._rest_until_ms

    def start_leading(self, now_ms: int) -> None:
        """Starts again from the first part, since it is unknown how far the previous leader had come."""
        self._cursor = AuditCursor()
        if now_ms < self._hunt_until_ms:
            self._next_ms = now_ms
        else:
            self._next_ms = now_ms + self._audit_ms

    def note_weight(self, weight: int, now_ms: int) -> None:
        """Records the weight of the audit that was just digested."""
        self._weight = weight
        self._rest_until_ms = now_ms + weight // WEIGHT_PER_MS

    def start_hunt(self, replica: int, now_ms: int) -> None:
        """Starts a hunt for the object in which `replica` differs, unless there has been one."""
        if replica not in self._hunted:
            self._hunted.add(replica)
            self._hunt_until_ms = now_ms + HUNT_MS
            self._next_ms = min(self._next_ms, now_ms)

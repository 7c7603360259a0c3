# SPDX-License-Identifier: Apache-2.0
"""Decides when a replica exits whose state differs from the majority's.

It stays until an audit has named the object that differs, since that helps the operator, or until none is likely to.
"""

from typing import Final

from replicas.machine.core import Machine
from replicas.machine.log_commands import Audit
from replicas.replica.audits.schedule import HUNT_MS

__all__ = ["Divergence"]

LEAVE_MS: Final = 500
"""How long the replica stays up once the object is named, while its clients move and another takes the lead."""

LAST_DIGESTS_MS: Final = 1_000
"""How long it waits for the others' digests, once audits have covered every object."""


class Divergence:
    """The divergence of the replica's own state. `reason` describes it in a sentence for the operator."""

    def __init__(self, reason: str, now_ms: int) -> None:
        self.reason = reason
        self.exit_ms = now_ms + HUNT_MS
        """When the replica is to exit. At first, that leaves time for the leader's whole search for the object."""
        self._is_located = False
        self._unaudited: set[int] | None = None
        """The numbers of the objects that no audit has covered since the divergence; None before the first audit."""

    def locate(self, reason: str, now_ms: int) -> None:
        """Ends the search with a more precise reason. Only the first call counts."""
        if not self._is_located:
            self._is_located = True
            self.reason = reason
            self.exit_ms = now_ms + LEAVE_MS

    def note_audited(self, machine: Machine, audit: Audit, now_ms: int) -> None:
        """Records the objects of an audit. After the last object, there is nothing more to find."""
        live = machine.registry.numbers.keys()
        if self._unaudited is None:
            self._unaudited = set(live)
        self._unaudited.intersection_update(live)
        self._unaudited.difference_update(audit.objects)
        if not self._unaudited:
            self.exit_ms = min(self.exit_ms, now_ms + LAST_DIGESTS_MS)

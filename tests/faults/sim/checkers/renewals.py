# SPDX-License-Identifier: Apache-2.0
"""Checks the log of a group that is *renewed*: it starts over from an earlier state, because entries were lost.

The models follow one history, and so cannot be used. But a renewal skips many slots, so each slot still has one value
for ever, in whichever history it lies.
"""

from typing import NamedTuple

from replicas.machine.core import Effects, Machine
from replicas.paxos.values import Entry
from tests.faults.sim.checkers.compare_entry import replies_of
from tests.faults.sim.checkers.log_monitor import SOUND_EVERY, LogMonitor, check_no_lost_wake_up
from tests.faults.sim.core.kernel import Kernel
from tests.replicas.machine.random_log import check as sound

__all__ = ["RenewalMonitor"]


class _Slot(NamedTuple):
    """What the first replica to apply a slot has found."""

    value: bytes
    digest: bytes
    applied_us: int


class _Renewal(NamedTuple):
    kept_slot: int
    """The last slot of the old history that the new one includes."""
    first_slot: int
    """Where the new history goes on. A session's id is its slot, so the old history's sessions have lower ones."""


class RenewalMonitor(LogMonitor):
    """The checks on the log side, and what programs need to know about renewals."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self._slots: dict[int, _Slot] = {}
        self.renewals: list[_Renewal] = []
        self._highest_fence = 0

    @property
    def top(self) -> int:
        return max(self._slots, default=0)

    def machine(self, replica: int, machine: Machine) -> None:
        self._report_entries(replica, machine)
        sound(machine)
        if machine.applied:
            assert machine.digest == self._slots[machine.applied].digest, f"replica {replica} begins in another state"

    def applied(self, replica: int, machine: Machine, entry: Entry, effects: Effects) -> None:
        assert not effects.faults, effects.faults
        known = self._slots.get(entry.slot)
        if known is not None:
            assert known.value == entry.value, f"replica {replica}: another value at {entry.slot}"
            assert known.digest == machine.digest, f"replica {replica} answers otherwise at slot {entry.slot}"
            return
        self._slots[entry.slot] = _Slot(entry.value, machine.digest, self.kernel.now_us)
        self._highest_fence = max(self._highest_fence, machine.fence)
        assert not any(map(self.has_renewal_ended, effects.resumed)), "a revoked session is resumed"
        self.told.decided(entry.slot, replies_of(effects))
        if entry.slot % SOUND_EVERY == 0:
            sound(machine)

    def renewed(self, kept_slot: int, machine: Machine) -> None:
        """Check the state that the database has stored in place of that of `kept_slot`."""
        assert not any(map(machine.sessions.is_open, machine.sessions)), "a session has outlived a renewal"
        assert not any(session.waits for session in machine.sessions.values()), "a revoked session waits"
        assert machine.applied > self.top, "a renewed group uses slots again, and so ids of sessions"
        assert machine.fence > self._highest_fence, "a renewed group uses fences again"
        sound(machine)
        self._slots[machine.applied] = _Slot(b"", machine.digest, self.kernel.now_us)
        self.renewals.append(_Renewal(kept_slot, machine.applied))

    def has_renewal_ended(self, session: int) -> bool:
        """Return whether there was a renewal after this session began."""
        return any(session < renewal.first_slot for renewal in self.renewals)

    def may_be_undone(self, session: int, answered_us: int) -> bool:
        """Return whether a call that was answered at that time may have been in the entries that were lost."""
        first_lost = (self._slots.get(kept + 1) for kept, first in self.renewals if session < first)
        return any(slot is not None and slot.applied_us <= answered_us for slot in first_lost)

    def finish(self, machines: list[Machine]) -> None:
        for machine in machines:
            sound(machine)
            check_no_lost_wake_up(machine)

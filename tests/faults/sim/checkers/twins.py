# SPDX-License-Identifier: Apache-2.0
"""Checks a log that the models cannot follow, by comparing the replicas with each other and with a *twin*.

A twin is restored from a snapshot of the witness. It must give the same answers to the following entries, and reach the
same state.
"""

from typing import Any, Final

from replicas.machine.core import Effects, Machine
from replicas.paxos.values import Entry
from tests.faults.sim.checkers.compare_entry import replies_of
from tests.faults.sim.checkers.log_monitor import LogMonitor
from tests.faults.sim.core.kernel import Kernel

__all__ = ["TwinMonitor"]

TWIN_ENTRIES: Final = 30
"""How many entries a twin follows."""
TWIN_CHANCE: Final = 0.02
"""How likely a twin is restored after an entry."""


class TwinMonitor(LogMonitor):
    """The checks on the log side, with twins in the place of the models."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self.wants_twin = False
        """Set to have a twin restored after the present entry."""
        self._rng = kernel.rng("twin")
        self._twins: dict[int, Machine] = {}
        """The twins, by the slot after which each is compared."""

    def finish(self, machines: list[Machine]) -> None:
        for machine in machines:
            self._check_state(machine)

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        given = replies_of(effects)
        self.told.decided(entry.slot, given)
        for twin in self._twins.values():
            twins = replies_of(twin.apply(entry))
            assert twins == given, f"slot {entry.slot} is {command}: a restored twin answers {twins}, not {given}"

    def _probe(self, machine: Machine) -> None:
        if twin := self._twins.pop(machine.applied, None):
            assert twin.dump() == machine.dump(), f"slot {machine.applied}: a restored twin is in another state"
        if machine.state_parts.ends_at(machine.applied):
            return  # no replica begins a snapshot there
        if self.wants_twin or self._rng.random() < TWIN_CHANCE:
            self.wants_twin = False
            self._twins[machine.applied + TWIN_ENTRIES] = Machine.restore([machine.dump()])

# SPDX-License-Identifier: Apache-2.0
"""Scenario with the entries that exist for the data of release 0.1.0, under running programs and faults.

The group starts at that release's machine version, so all replicas `Adopt` the leader's state before they are upgraded.
Objects `Move` to other namespaces, as the embedded group has them do, and programs must find them by their old names.
New seeds also have objects of a user's class: see `old_ledgers`.
"""

from __future__ import annotations

import random
from typing import Any, Final

from dthreading.wire.versions import CLASSES_SINCE
from replicas.machine.core import Effects, Machine
from replicas.machine.log_commands import Define, Inherit, Move
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Entry
from replicas.replica.core import Replica
from tests.faults.sim.checkers.twins import TwinMonitor
from tests.faults.sim.classes import LEDGER
from tests.faults.sim.group.class_workers import ClassWorkers
from tests.faults.sim.group.plan import Fault, Plan
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.old_ledgers import Ledgers
from tests.faults.sim.scenarios.rolling_upgrade import RollingUpgradeSimulation

__all__ = ["OldDataSimulation", "plan_of"]

FAULTS_US: Final = 7_000_000
FAULTS: Final = ("hand over", "kill replica", "cut power", "lost touch", "kill client", "hang up")
MOVES: Final = 12
DEFINE_EVERY_US: Final = 300_000
NAMESPACES: Final = ("simulated", "script", "project")


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: the programs of the scenario `programs`, with brief faults and moves."""
    rng = random.Random(f"{seed}/old data")
    kinds = [*rng.choices(FAULTS, k=rng.randint(2, 6)), *["move"] * MOVES]
    faults = [Fault(f"m{n}", rng.randrange(FAULTS_US), kind, rng.getrandbits(32)) for n, kind in enumerate(kinds)]
    plan = user_programs.plan_of(seed)
    if seed in NEW_SEEDS:
        plan = plan._replace(clients=tuple(part._replace(uses=(*part.uses, "ledgers")) for part in plan.clients))
    return plan._replace(
        replicas=3,
        faults_us=FAULTS_US,
        snapshot_every=rng.choice((12, 50)),
        faults=tuple(faults),
        moments=tuple(sorted(fault.at_us for fault in faults)),
    )


class _MovesMonitor(TwinMonitor):
    """Also checks that no name stands for two objects, as it would if a program had missed a move."""

    ledgers: Ledgers | None = None
    _command: object = None

    def _witness(self, entry: Entry, command: Any, effects: Effects) -> None:
        super()._witness(entry, command, effects)
        self.kernel.seen["old data: a state was adopted"] += effects.is_adopted
        self.wants_twin = isinstance(command, Move | Inherit)
        self._command = command

    def _probe(self, machine: Machine) -> None:
        registry = machine.registry
        names = [name for _, name in registry.objects]
        assert len(names) == len(set(names)), f"slot {machine.applied}: a name is in two namespaces"
        if self.wants_twin:
            moved = [registry.find(*key) for key in registry.moved]
            self.kernel.seen["old data: calls wait at a moved object"] += any(obj and any(obj.queues) for obj in moved)
        if self.ledgers is not None:
            self.ledgers.on_entry(self._command, machine)
        super()._probe(machine)


class OldDataSimulation(RollingUpgradeSimulation):
    """A simulation whose group is upgraded from machine version 2, and whose objects are moved."""

    settings = Limits(machine_version=CLASSES_SINCE).to_settings()
    watch: _MovesMonitor

    def _make_watch(self) -> TwinMonitor:
        return _MovesMonitor(self.kernel)

    def run(self) -> None:
        if self.plan.seed in NEW_SEEDS:
            ledgers = self.watch.ledgers = self._programs["ledgers"] = Ledgers(self.scene)
            for number, program in self.programs.items():
                program.class_workers = ClassWorkers(self, number)
            self.kernel.at(DEFINE_EVERY_US, self._define, ledgers, self.kernel.rng("define"))
        super().run()

    def _define(self, ledgers: Ledgers, rng: random.Random) -> None:
        """Log the class as release 0.1.0 did. Today's replicas refuse that request at this machine version."""
        if not ledgers.is_defined:
            command = Define("simulated", LEDGER.number, LEDGER.program, replaces=False)
            rng.choice([*self.hosts.values()]).do(lambda core: core.submit_own(command))
            self.kernel.at(DEFINE_EVERY_US, self._define, ledgers, rng)

    def _strike(self, kind: str, rng: random.Random) -> None:
        if kind == "move":
            rng.choice([*self.hosts.values()]).do(lambda core: _move(core, rng))
        else:
            super()._strike(kind, rng)


def _move(core: Replica, rng: random.Random) -> None:
    registry = core.machine.registry
    if registry.inherited is None:
        core.submit_own(Inherit(registry.made))
    # Only the first namespace has the ledgers' class.
    if movable := [key for key, obj in registry.objects.items() if not isinstance(obj, UserObject)]:
        core.submit_own(Move(*rng.choice(movable), to=rng.choice(NAMESPACES)))

# SPDX-License-Identifier: Apache-2.0
"""Scenario in which the only replica writes its entries as the embedded group does: most of them without a sync.

A power cut would end all clients too, so it strikes copies of the disk. What those recover must keep the promises of
docs/embedded.md: named data is as its programs have last seen it, and no fence is given twice. The running replica is
only killed, which must lose nothing.
"""

import random
from collections.abc import Callable
from typing import Final

from dthreading.wire.messages import Lifetime
from replicas.daemon.disk.data_directory import skip_lost_fences
from replicas.daemon.disk.new_group import end_sessions
from replicas.daemon.embedded import deferred_sync
from replicas.machine.core import Machine
from replicas.storage import Storage, journal
from tests.faults.sim import workloads
from tests.faults.sim.checkers.invariants.message_order import OrderChecker, SentMessages
from tests.faults.sim.classes import VERSIONS
from tests.faults.sim.group.embedded_replica import EmbeddedProgram
from tests.faults.sim.group.plan import ClassInstall, Fault, Part, Plan
from tests.faults.sim.group.replica import SEGMENT_BYTES
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.group.thresholds import Threshold
from tests.faults.sim.scenarios.containers import ContainersSimulation
from tests.faults.sim.scenarios.transactions import TransactionsSimulation
from tests.faults.sim.scenarios.user_classes import ClassesSimulation

__all__ = ["JournalSimulation", "plan_of", "simulation_of"]

FAULTS_US: Final = 5_000_000
FAULTS: Final = ("kill replica", "kill replica", "kill client", "end client", "hang up")
PROGRAMS_EVERY: Final = 3
"""One seed in this many runs programs with containers and transactions. The others run workloads."""
PROGRAMS: Final = {**ContainersSimulation.kinds, **TransactionsSimulation.kinds}
TRANSIENT: Final = ("lock:a", "semaphore:s", "automatic:u", "private:v")
"""Some of the workloads that need no sync."""
CUT_CHANCE: Final = 0.06
"""How likely the power of a copy is cut after an output."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng = random.Random(f"{seed}/journal")
    moments = sorted(rng.randrange(FAULTS_US) for _ in range(rng.randint(2, 5)))
    brings: tuple[ClassInstall, ...] = ()
    if seed % PROGRAMS_EVERY == 0:
        uses = ("depositing", *rng.sample([use for use in PROGRAMS if use != "depositing"], 2))
    else:
        uses = (*dict.fromkeys([rng.choice(TRANSIENT), *rng.sample([*workloads.OBJECTS], 3)]),)
        if rng.random() < 0.3:
            uses += workloads.CLASSES
            brings = tuple(ClassInstall(f"b{n}", n * FAULTS_US // 4, n, seed) for n in range(len(VERSIONS)))
    return Plan(
        seed=seed,
        replicas=1,
        faults_us=FAULTS_US,
        core_only=False,
        delay_us=(50, 300),
        straggle=0.0,
        snapshot_every=rng.choice((50, 200)),
        clients=tuple(Part(f"c{number}", uses, 0.3) for number in (1, 2)),
        faults=tuple(Fault(f"m{n}", at_us, rng.choice(FAULTS), rng.getrandbits(32)) for n, at_us in enumerate(moments)),
        moments=tuple(moments),
        brings=brings,
    )


def _named_data(machine: Machine) -> list[object]:
    """End all sessions, as a reboot does, and return the classes and the named objects that are left."""
    end_sessions(machine)
    named = [obj for obj in machine.registry.objects.values() if obj.lifetime == Lifetime.NAMED]
    return [*machine.classes.dump(), *[(obj.name, obj.arguments, obj.dump(), [*obj.dump_rows()]) for obj in named]]


class _DeferredOrderChecker(OrderChecker):
    """Lets the renewal of a lease overtake the answers that wait for a sync, as `DeferredSync` intends."""

    replica: EmbeddedProgram

    def says(self, words: SentMessages, connection: int, body: bytes, now_us: int) -> None:
        super().says(words, connection, body, now_us)
        words.beats = {beat: (min(slot, self.replica.told_slot), sent) for beat, (slot, sent) in words.beats.items()}


class JournalSimulation(Simulation):
    """A simulation whose replica has a journal, which is small and reserves few fences."""

    program_class = EmbeddedProgram

    def _draw_thresholds(self, rng: random.Random) -> list[Threshold]:
        return [
            *super()._draw_thresholds(rng),
            Threshold("FENCES_RESERVED", rng.choice((1, 5, 1_000)), (deferred_sync,)),
            Threshold("JOURNAL_BYTES_MAX", rng.choice((600, 100_000)), (journal,)),
        ]

    def _make_program(self, number: int, rng: random.Random) -> EmbeddedProgram:
        self._replica = self.program_class(self.watch, number, self.configuration, rng, **self._replica_settings())
        self._replica.after_output = self._perhaps_cut_power
        self.watch.streams = order = _DeferredOrderChecker(self.watch.applied_by, self.watch.told.stands)
        order.replica = self._replica
        self._cuts = self.kernel.rng("cuts")
        return self._replica

    def _strike(self, kind: str, rng: random.Random) -> None:
        """Put a kill off while entries are neither synced nor in the journal, since the models cannot go back."""
        if kind == "kill replica" and self._replica.holds_answers:
            self.kernel.at(1_000, self._strike, kind, rng)
        else:
            super()._strike(kind, rng)

    def _perhaps_cut_power(self) -> None:
        if self._cuts.random() >= CUT_CHANCE or self.scene.recovering:
            return
        running = self.hosts[1].core.machine
        recovered, last_slot = self._recover_copy()
        assert recovered.fence >= running.fence, f"after a power cut, fence {running.fence} is given again"
        named = _named_data(recovered)
        assert named == _named_data(Machine.restore([running.dump()])), (
            f"a power cut after slot {running.applied} has kept only slot {last_slot}, and has changed named data"
        )
        if last_slot < running.applied:
            self.scene.saw("journal: a power cut has lost entries")
            self.scene.saw("journal: named data has survived such a cut", len(named))

    def _recover_copy(self) -> tuple[Machine, int]:
        """Cut the power of a copy of the disk. Return the state after a start, and the last slot that has survived."""
        disk = self._replica.disk.clone(random.Random(self._cuts.random()))
        disk.crash()
        storage = Storage.open(disk, segment_bytes=SEGMENT_BYTES)
        found = storage.recovered
        assert (found.rot, found.loss, found.doubt) == (None, None, None), "a power cut is taken for damage"
        for entry in found.durable.entries:
            assert entry.value == self.watch.log[entry.slot - 1].value, f"slot {entry.slot} has another value"
        skip_lost_fences(storage)
        if storage.snapshot is None:
            machine = Machine(self.configuration)
        else:
            machine = Machine.restore(storage.whole_snapshot())
        for entry in storage.recovered.durable.entries:
            machine.apply(entry)
        return machine, found.durable.last_slot


class _WithWorkloads(JournalSimulation, ClassesSimulation):
    """One whose clients run workloads."""


class _WithPrograms(JournalSimulation, TransactionsSimulation):
    """One whose clients run programs."""

    kinds = PROGRAMS


def simulation_of(plan: Plan, story: Callable[[str], None] | None = None) -> Simulation:
    """Create the right kind of simulation for a plan."""
    return (_WithPrograms if plan.seed % PROGRAMS_EVERY == 0 else _WithWorkloads)(plan, story)

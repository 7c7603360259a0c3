# SPDX-License-Identifier: Apache-2.0
"""Scenario in which a group's log and snapshots of an earlier release are converted: see `conversion`.

Seeds take turns among the kinds of data below. The models check each entry by the rules of its machine version.
"""

import enum
import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading import queue
from dthreading.wire.versions import OLDEST_SERVED
from replicas.machine.core import Effects, Machine
from replicas.machine.log_commands import Define, Inherit, Move, Tick
from replicas.migration.versions import (
    CLASSES_SINCE,
    KEPT_PRIORITIES_SINCE,
    PRIMITIVES_SINCE,
    RESIZE_SINCE,
    WORKERS_SINCE,
)
from replicas.objects.user_object import UserObject
from replicas.paxos.values import Entry
from replicas.replica.core import Replica
from tests.faults.sim import workloads
from tests.faults.sim.checkers.twins import TwinMonitor
from tests.faults.sim.classes import LEDGER
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.class_workers import ClassWorkers
from tests.faults.sim.group.plan import Fault, Menu, Plan, drawn
from tests.faults.sim.injectors.common import leads
from tests.faults.sim.scenarios import changed_limits, conversion, priorities, user_programs
from tests.faults.sim.scenarios.conversion import ConversionMonitor, ConversionSimulation, Restart
from tests.faults.sim.scenarios.old_ledgers import Ledgers
from tests.faults.sim.scenarios.user_programs import ProgramsSimulation

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process

__all__ = ["Data", "plan_of", "seed_of", "simulation_of"]

FAULTS: Final = ("hand over", "kill replica", "cut power", "lost touch", "kill client", "hang up")
MOVES: Final = 16
DEFINE_EVERY_US: Final = 300_000
TICK_EVERY_US: Final = 100_000
NAMESPACES: Final = ("simulated", "script", "project")
FIRST_PROGRAMS: Final = ("nested", "leaving", "ledgers")
"""The programs that make only calls which release 0.1.0 had."""


class Data(enum.Enum):
    """What the earlier release has stored."""

    PRIMITIVES = 0
    """The objects of the scenario `group`, at any machine version."""
    FIRST_RELEASE = 1
    """The objects of release 0.1.0: some of a user's class (see `old_ledgers`), and some that are moved."""
    RETURNED_ITEMS = 2
    """A priority queue of the first releases, which returned and saved its items in other ways."""
    FAILING_JOBS = 3
    """Priority queues whose urgent jobs have gone to the tail."""
    CHANGED_LIMITS = 4
    """Semaphores and queues of release 0.3.0, in which a program could change a limit but no other option."""


def _data_of(seed: int) -> Data:
    return Data(seed // len(Restart) % len(Data))


def seed_of(data: Data, restart: Restart) -> int:
    """Return the first seed with these two."""
    return data.value * len(Restart) + restart.value


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    rng, data = random.Random(f"{seed}/old data"), _data_of(seed)
    if data is Data.PRIMITIVES:
        plan = drawn(seed, Menu({}, workloads.OBJECTS))
    else:
        uses = FIRST_PROGRAMS if data is Data.FIRST_RELEASE else tuple(_SIMULATIONS[data].kinds)
        plan = user_programs.plan_of(seed)
        plan = plan._replace(clients=tuple(part._replace(uses=uses, think_s=0.1) for part in plan.clients))
    faults = _faults("m", rng.choices(FAULTS, k=rng.randint(2, 6)), conversion.STOP_US, rng)
    plan = conversion.with_conversion(plan._replace(faults=faults))
    if data is Data.FIRST_RELEASE:
        plan = plan._replace(faults=plan.faults + _faults("o", ["move"] * MOVES, plan.faults_us, rng))
    return plan


def _faults(prefix: str, kinds: list[str], until_us: int, rng: random.Random) -> tuple[Fault, ...]:
    return tuple(
        Fault(f"{prefix}{n}", rng.randrange(until_us), kind, rng.getrandbits(32)) for n, kind in enumerate(kinds)
    )


class _PrimitivesSimulation(ConversionSimulation):
    old_versions = tuple(range(PRIMITIVES_SINCE, OLDEST_SERVED))


class Getting(Program):
    """Makes only calls that the first release had. Its jobs last into faults, so that some are delivered again."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, queue.PriorityQueue(name="jobs", redeliver=True))

    def _turn(self, process: Process, rng: random.Random, jobs: queue.PriorityQueue[int]) -> None:
        with suppress(queue.Empty, *LOSSES):
            for _ in range(rng.choice((0, 1, 3))):
                jobs.put(rng.randrange(100))
            jobs.get(timeout=0.1)
            process.sleep(self.scene.until_fault(rng))
            jobs.task_done()


class _ReturnedItemsSimulation(ConversionSimulation, ProgramsSimulation):
    kinds: ClassVar = {"getting": Getting}
    old_versions = (PRIMITIVES_SINCE, CLASSES_SINCE, WORKERS_SINCE)


class _FailingJobsSimulation(ConversionSimulation, ProgramsSimulation):
    kinds: ClassVar = {"working": priorities.Working}
    old_versions = (KEPT_PRIORITIES_SINCE - 1,)


class _ChangedLimitsSimulation(ConversionSimulation, changed_limits.LimitsSimulation):
    old_versions = (RESIZE_SINCE,)


class _MovesMonitor(ConversionMonitor, TwinMonitor):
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


class _FirstReleaseSimulation(ConversionSimulation, ProgramsSimulation):
    """Objects `Move` to other namespaces, as in the embedded group, and programs must find them by their old names."""

    old_versions = (CLASSES_SINCE,)
    watch: _MovesMonitor

    def _make_watch(self) -> _MovesMonitor:
        return _MovesMonitor(self.kernel)

    def run(self) -> None:
        ledgers = self.watch.ledgers = self._programs["ledgers"] = Ledgers(self.scene)
        for number, program in self.programs.items():
            program.class_workers = ClassWorkers(self, number)
        self.kernel.at(DEFINE_EVERY_US, self._define, ledgers, self.kernel.rng("define"))
        self._tick()
        super().run()

    def _define(self, ledgers: Ledgers, rng: random.Random) -> None:
        """Log the class as release 0.1.0 did. Today's replicas refuse that request at this machine version."""
        if not ledgers.is_defined:
            command = Define("simulated", LEDGER.number, LEDGER.program, replaces=False)
            rng.choice([*self.hosts.values()]).do(lambda core: core.submit_own(command))
            self.kernel.at(DEFINE_EVERY_US, self._define, ledgers, rng)

    def _tick(self) -> None:
        """Log the time as the leaders of release 0.1.0 did."""
        hosts = [host for host in self.hosts.values() if not host.program.upgrades]
        for host in filter(leads, hosts):
            host.do(lambda core: core.submit_own(Tick(self.kernel.now_us // 1000)))
        if hosts:
            self.kernel.at(TICK_EVERY_US, self._tick)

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


_SIMULATIONS: Final[dict[Data, Any]] = {
    Data.PRIMITIVES: _PrimitivesSimulation,
    Data.FIRST_RELEASE: _FirstReleaseSimulation,
    Data.RETURNED_ITEMS: _ReturnedItemsSimulation,
    Data.FAILING_JOBS: _FailingJobsSimulation,
    Data.CHANGED_LIMITS: _ChangedLimitsSimulation,
}


def simulation_of(plan: Plan, story: Callable[[str], None] | None = None) -> ConversionSimulation:
    """Create the right kind of simulation for a plan."""
    return _SIMULATIONS[_data_of(plan.seed)](plan, story)

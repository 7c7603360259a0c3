# SPDX-License-Identifier: Apache-2.0
"""Scenario in which copies of the replicas' files are damaged and salvaged. The group notices nothing of that.

Most seeds have objects of users' classes, and two other workloads. Every fourth is one of the scenario `large`.
"""

import random
from collections.abc import Callable, Iterable
from typing import Final

from dthreading._client.session import calls
from tests.faults.sim import workloads
from tests.faults.sim.checkers.salvaged_copies import RECORDS, check_copy
from tests.faults.sim.classes import VERSIONS
from tests.faults.sim.clients.client import Ask, SimulatedClient, Thread
from tests.faults.sim.group.plan import ClassInstall, Fault, Part, Plan
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.scenarios import large_things
from tests.faults.sim.scenarios.user_classes import ClassesSimulation
from tests.faults.sim.workloads.base import Workload, padded, target

__all__ = ["plan_of", "simulation_of"]

FAULTS_US: Final = 5_000_000
FAULTS: Final = (
    "hand over", "kill replica", "cut power", "lost touch", "stranded leader", "kill client", "end client", "hang up",
    "interrupt",
)  # fmt: skip
LARGE_EVERY: Final = 4
COPIES: Final = 2
"""How often a replica's files are copied."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Its faults do not damage the files that the group uses."""
    if seed % LARGE_EVERY == 0:
        return large_things.plan_of(seed)
    rng = random.Random(f"{seed}/salvage")
    moments = sorted(rng.randrange(FAULTS_US) for _ in range(rng.randint(2, 6)))
    uses = (RECORDS, *workloads.CLASSES, *rng.sample([*workloads.OBJECTS], 2))
    installs_us = 0, 0, rng.randrange(FAULTS_US)
    return Plan(
        seed=seed,
        replicas=rng.choice((1, 3)),
        faults_us=FAULTS_US,
        core_only=False,
        delay_us=(100, 3_000),
        straggle=0.0,
        snapshot_every=rng.choice((100, 300, 1_000_000)),
        clients=tuple(Part(f"c{number}", uses, 0.4) for number in (1, 2)),
        faults=tuple(Fault(f"m{n}", at_us, rng.choice(FAULTS), rng.getrandbits(32)) for n, at_us in enumerate(moments)),
        moments=tuple(moments),
        brings=tuple(ClassInstall(f"b{n}", installs_us[n], n, rng.getrandbits(32)) for n in range(len(VERSIONS))),
    )


class Recording(Workload):
    """Puts distinct items that nobody takes, so that only damage can make one disappear."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._put(rng, think_s / 2)

    def _put(self, rng: random.Random, think_s: float) -> Thread:
        records = target("SimpleQueue", self.name)
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            item = padded(rng, b"record %d" % self.scene.kernel.fresh())
            yield Ask(records, "put", (False, item, None, 0), calls.PUT_NOWAIT)


def simulation_of(plan: Plan, story: Callable[[str], None] | None = None) -> Simulation:
    """Create the simulation of a plan, with the times at which files are copied."""
    if plan.seed % LARGE_EVERY == 0:
        simulation: Simulation = large_things.LargeSimulation(plan, story)
    else:
        simulation = ClassesSimulation(plan, story)
        simulation.workloads[RECORDS] = Recording(RECORDS, simulation.scene)
    for number in range(COPIES):
        rng = simulation.kernel.rng(f"copy {number}")
        simulation.kernel.at(rng.randrange(plan.faults_us // 4, plan.faults_us), check_copy, simulation, rng)
    return simulation

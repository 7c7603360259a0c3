# SPDX-License-Identifier: Apache-2.0
"""Scenario in which a class is deployed under load: moved fields, a failed upgrade, a rolling deploy and rollbacks.

Some seeds also have resets and idle objects, in a group that keeps so few former classes that it must upgrade those.
"""

import random
from typing import Final

from tests.faults.sim import injectors
from tests.faults.sim.classes import TILLS
from tests.faults.sim.group import thresholds
from tests.faults.sim.group.plan import ClassInstall, Menu, Plan, drawn
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.scenarios.user_classes import AGAIN_US, ClassesSimulation, ClassInstaller

__all__ = ["DeploysSimulation", "plan_of"]

USE: Final = "till:t"
ORDER: Final = (0, 1, 2, 1, 3, 4)
"""The indexes in `TILLS` of the versions that are added."""
STEP_US: Final = 3_000_000
SEVERAL_TILLS_SEEDS: Final = NEW_SEEDS[1::2]


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed."""
    menu = Menu(injectors.FAULT_WEIGHTS, {USE: 1.0})
    plan = drawn(seed, menu, replicas=3, clients=3, faults_us=(len(ORDER) + 1) * STEP_US, core_only=False)
    use = "tills:t" if seed in SEVERAL_TILLS_SEEDS else USE
    clients = tuple(part._replace(uses=(use,), think_s=0.2) for part in plan.clients)
    brings = tuple(ClassInstall(f"b{n}", n * STEP_US, index, seed + n) for n, index in enumerate(ORDER))
    return plan._replace(clients=clients, actions=(), visits=(), brings=brings)


class DeploysSimulation(ClassesSimulation):
    """Its operator adds a version only after the answer for the one before."""

    def _draw_thresholds(self, rng: random.Random) -> list[thresholds.Threshold]:
        neutral = super()._draw_thresholds(rng)
        return neutral + thresholds.draw_for_classes(rng) if self.plan.seed in SEVERAL_TILLS_SEEDS else neutral

    def _installer(self, node: int, bring: ClassInstall) -> ClassInstaller:
        installer = ClassInstaller(self, node, TILLS[bring.number], bring.seed)
        self.kernel.at(bring.at_us, self._begin, installer)
        return installer

    def _begin(self, installer: ClassInstaller) -> None:
        if all(earlier.over for earlier in self.installers[: self.installers.index(installer)]):
            installer.ask()
        else:
            self.kernel.at(AGAIN_US, self._begin, installer)

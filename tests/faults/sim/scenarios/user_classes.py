# SPDX-License-Identifier: Apache-2.0
"""Scenario with objects of users' classes, installed under load: first one version of a class, later the next."""

import random
from typing import TYPE_CHECKING, Final

from tests.faults.sim.classes import ALL_VERSIONS, Version
from tests.faults.sim.group.class_workers import ClassWorkers
from tests.faults.sim.group.join_requests import Queries
from tests.faults.sim.group.replica import ConnectionEnded, ToClient
from tests.faults.sim.group.simulation import Simulation

if TYPE_CHECKING:
    from tests.faults.sim.group.plan import ClassInstall

__all__ = ["ClassesSimulation"]

INSTALLERS: Final = 7_000
"""The first network node of the operators that install classes."""
AGAIN_US: Final = 100_000
"""The minimum delay before the next replica is asked, whatever the last one answered."""


class ClassInstaller:
    """Asks random replicas to install a class until one confirms it."""

    def __init__(self, simulation: ClassesSimulation, node: int, version: Version, seed: int) -> None:
        self.over = False
        self.said = ""
        self._simulation = simulation
        self._version = version
        self._rng = random.Random(seed)
        self._queries = Queries(
            simulation.kernel.fresh, lambda to, message: simulation.network.send(node, to, message, message.connection)
        )
        simulation.network.attach(node, self._receive)

    def ask(self) -> None:
        """Send the request, and schedule the next attempt."""
        if not self.over:
            about = ("simulated", self._version.number, self._version.program, False)
            self._queries.ask(f"r{self._rng.choice([*self._simulation.hosts])}", "objects.add", about)
            self._simulation.kernel.at(self._rng.randint(AGAIN_US, 5 * AGAIN_US), self.ask)

    def _receive(self, source: int, message: ToClient | ConnectionEnded) -> None:
        answer = self._queries.heard(message) if self._queries.owns(message) else None
        if isinstance(answer, dict):
            self.said = str(answer.get("say"))
            newer = answer.get("refused") and "and this is version" in self.said
            self.over = self.over or bool(answer.get("done") or newer)


class ClassesSimulation(Simulation):
    """A simulation with objects of user classes."""

    def run(self) -> None:
        """Run, installing each class at its planned time."""
        for number, program in self.programs.items():
            program.class_workers = ClassWorkers(self, number)
        self.installers = [self._installer(node, bring) for node, bring in enumerate(self.plan.brings, INSTALLERS)]
        super().run()

    def _installer(self, node: int, bring: ClassInstall) -> ClassInstaller:
        installer = ClassInstaller(self, node, ALL_VERSIONS[bring.number], bring.seed)
        self.kernel.at(bring.at_us, installer.ask)
        return installer

    def _has_recovered(self) -> bool:
        return all(installer.over for installer in self.installers) and super()._has_recovered()

    def describe(self) -> str:
        """Describe the simulation and the answers to the class installations."""
        return "\n".join(
            [super().describe(), *(f"a class is brought: {installer.said}" for installer in self.installers)]
        )

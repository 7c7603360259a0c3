# SPDX-License-Identifier: Apache-2.0
"""Scenario in which clients and replicas share machines, so that a replica sees a client's process die."""

import random
from functools import partial
from typing import Final

from replicas.replica.core import Replica
from tests.faults.sim.clients.client import SimulatedClient
from tests.faults.sim.group.plan import Fault, Part, Plan, drawn
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.scenarios.general import MENU

FAULTS_US: Final = 20_000_000
DEATHS: Final = 12
LOOK_US: Final = 20_000
"""The longest delay before a machine's kernel reports a process's exit."""


class Neighbourhood(Simulation):
    """A simulation in which each client runs on some replica's machine, whichever it is connected to."""

    def run(self) -> None:
        self.machines: dict[SimulatedClient, int] = {}
        for number, program in self.programs.items():
            program.machine_id = b"machine %d" % number
        self.kernel.at(LOOK_US, self._look)
        super().run()

    def _play(self, part: Part) -> None:
        super()._play(part)
        client = self.everyone[-1]
        machine = self.machines[client] = random.Random(f"{self.plan.seed}/{client.name}").choice([*self.programs])
        client.line.machine_id = b"machine %d" % machine

    def _look(self) -> None:
        """Report the dead processes to the replicas that watch them."""
        self.kernel.at(LOOK_US, self._look)
        dead = {client.node for client in self.everyone if not client.alive}
        for host in self.hosts.values():
            for session, process in host.program.watched.items():
                if process in dead:
                    host.program.watched[session] = 0
                    host.do(partial(self._tell, session=session))

    @staticmethod
    def _tell(core: object, session: int) -> None:
        if isinstance(core, Replica):
            core.process_ended(session)


def plan_of(seed: int) -> Plan:
    """Return a drawn plan with additional client kills."""
    rng = random.Random(f"{seed}/deaths")
    deaths = [
        Fault(f"k{number}", rng.randrange(FAULTS_US), "kill client", rng.getrandbits(32)) for number in range(DEATHS)
    ]
    plan = drawn(seed, MENU._replace(actions={}, guests=(), classes=()), faults_us=FAULTS_US, core_only=False)
    return plan._replace(faults=(*plan.faults, *deaths))

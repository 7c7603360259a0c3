# SPDX-License-Identifier: Apache-2.0
"""Simulations in which clients and replicas share machines, so that a replica sees a client's process die.

All the usual invariants hold, although sessions end while their clients' last messages are in flight. Finally all
clients die at once, and their sessions end before any lease expires.
"""

from __future__ import annotations

import random
from functools import partial
from typing import Final

import pytest

from replicas.replica.core import Replica
from replicas.replica.leases.local_sessions import ELSEWHERE_MS
from tests.faults.sim.clients.client import SimulatedClient
from tests.faults.sim.group.plan import Fault, Part, Plan, drawn
from tests.faults.sim.group.simulation import TTL_MS, Simulation
from tests.faults.sim.runner import MENU
from tests.scale import SCALE

SEEDS = range(8 * SCALE)
FAULTS_US: Final = 20_000_000
DEATHS: Final = 12
LOOK_US: Final = 20_000
"""The longest delay before a machine's kernel reports a process's exit."""

GONE_MS: Final = ELSEWHERE_MS + 300
"""The time within which the log must record an exit in a healthy group. A follower checks with each heartbeat."""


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


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.deep
def test_dead_local_clients_session_ends_before_its_lease(seed: int) -> None:
    """This applies to clients whose machine still has a replica."""
    simulation = Neighbourhood(plan_of(seed))
    simulation.run()
    assert GONE_MS < TTL_MS * 2 // 3, "otherwise the lease could have expired by itself"
    seen = [
        client
        for client in simulation.clients
        if simulation.hosts[simulation.machines[client]].alive and client.session.id
    ]
    for client in simulation.clients:
        client.kill()
    simulation.kernel.run_until(simulation.kernel.now_us + GONE_MS * 1000)
    living = next(
        host.core for host in simulation.hosts.values() if host.alive and host.core.paxos.leads
    ).machine.sessions
    assert seen
    assert [client.name for client in seen if client.session.id in living] == []

# SPDX-License-Identifier: Apache-2.0
"""Fences in whole simulations: holders pause until their lease has expired, and then write.

The fenced resource checks itself (`workloads.base.Resource`); this test makes sure that it sees stale writes.
"""

from tests.faults.sim.group.plan import Menu, drawn
from tests.faults.sim.group.simulation import Simulation

SEEDS = range(10)
MENU = Menu(
    faults={"pause client": 4.0, "cut": 1.0, "mend": 2.0, "kill client": 0.5},
    objects={"lock:a": 1.0, "lock:b": 0.5},
)


def test_fences_reject_stale_writes_that_leases_allow() -> None:
    """Stale writes are refused by the resource that checks fences, and corrupt the one that does not."""
    refused = accepted = lost_updates = 0
    for seed in SEEDS:
        simulation = Simulation(drawn(seed, MENU, replicas=3, clients=4, faults_us=15_000_000, core_only=False))
        simulation.run()
        for workload in simulation.workloads.values():
            refused += workload.resource.stale_refused  # type: ignore[attr-defined]
            accepted += workload.resource.stale_accepted  # type: ignore[attr-defined]
            lost_updates += workload.resource.lost_updates  # type: ignore[attr-defined]
    assert refused > 0
    assert accepted > 0
    assert lost_updates > 0

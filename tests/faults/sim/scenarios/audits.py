# SPDX-License-Identifier: Apache-2.0
"""Scenario in which the leader audits the replicas' states several times a second, and must find no divergence."""

from collections.abc import Callable
from typing import Final

from tests.faults.sim.group.plan import Plan
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.scenarios import general

AUDIT_MS: Final = 300


def simulation_of(plan: Plan, story: Callable[[str], None] | None = None) -> Simulation:
    """Create the simulation of the scenario `group`, with frequent audits."""
    simulation = general.simulation_of(plan, story)
    for program in simulation.programs.values():
        program.audit_ms = AUDIT_MS
    return simulation

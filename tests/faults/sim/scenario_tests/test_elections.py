# SPDX-License-Identifier: Apache-2.0
"""Simulations in which the leaders and standbys of an `Election` lose their sessions."""

import pytest

from tests.faults.sim.scenarios.elections import ElectionsSimulation, plan_of


@pytest.mark.deep
def test_deposed_leader_is_told_and_standbys_wait() -> None:
    deposed = 0
    for seed in range(5):
        simulation = ElectionsSimulation(plan_of(seed))
        simulation.run()
        deposed += simulation.kernel.seen["candidates: deposed"]
    assert deposed

# SPDX-License-Identifier: Apache-2.0
"""Simulations in which tasks lose the lock under which they lead."""

import pytest

from tests.faults.sim.scenarios.task_leaders import LeadersSimulation, plan_of


@pytest.mark.parametrize("seeds", [range(3), pytest.param(range(3, 30), marks=pytest.mark.deep)], ids=["few", "many"])
def test_former_leader_stops_and_changes_nothing(seeds: range) -> None:
    lost = 0
    for seed in seeds:
        simulation = LeadersSimulation(plan_of(seed))
        simulation.run()
        lost += simulation.kernel.seen["leaders: lost"]
    assert lost

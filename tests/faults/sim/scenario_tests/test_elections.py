# SPDX-License-Identifier: Apache-2.0
"""Simulations in which the leaders and standbys of an `Election` lose their sessions."""

from collections import Counter

import pytest

from tests.faults.sim.scenarios.elections import ElectionsSimulation, plan_of


@pytest.mark.deep
def test_deposed_leader_is_told_and_standbys_wait() -> None:
    seen: Counter[str] = Counter()
    for seed in range(5):
        simulation = ElectionsSimulation(plan_of(seed))
        simulation.run()
        seen.update(simulation.kernel.seen)
    for event in "deposed", "followed the leader", "followed the dict":
        assert seen[f"candidates: {event}"]

# SPDX-License-Identifier: Apache-2.0
"""Simulations in which urgent jobs keep failing while their group is upgraded."""

import pytest

from tests.faults.sim.scenarios.priorities import PrioritiesSimulation, plan_of
from tests.scale import SCALE


def test_order_of_jobs_agrees_with_reference_model() -> None:
    simulation = PrioritiesSimulation(plan_of(1))
    simulation.run()
    assert simulation.kernel.seen["priorities: an item has kept its priority"]
    assert simulation.kernel.seen["backoff: a getter has ended one"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(2, 5 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    PrioritiesSimulation(plan_of(seed)).run()

# SPDX-License-Identifier: Apache-2.0
"""Simulations in which leaders hold back the calls of workers at empty queues."""

import pytest

from tests.faults.sim.scenarios.idle_workers import IdleWorkersSimulation, plan_of
from tests.scale import SCALE


def test_calls_are_held_briefly_and_at_nobodys_cost() -> None:
    simulation = IdleWorkersSimulation(plan_of(1))
    simulation.run()
    for operation in "get", "get_many", "task_done", "end_block":
        assert simulation.kernel.seen[f"idle workers: held {operation}"], operation


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(2, 5 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    IdleWorkersSimulation(plan_of(seed)).run()

# SPDX-License-Identifier: Apache-2.0
"""Simulations in which the retry options of queues are changed by deploys, and restored with the failed items."""

import pytest

from tests.faults.sim.scenarios.retry_options import DELETING_SEEDS, RetryOptionsSimulation, plan_of
from tests.scale import SCALE

GOALS = (
    "an old process was ignored",
    "rolled back",
    "changed by a take",
    "changed by a put",
    "a put left the value of a running process",
    "restored with the failed items",
    "a removed limit stayed removed",
)


def test_options_in_force_agree_with_reference_model() -> None:
    simulation = RetryOptionsSimulation(plan_of(0))
    simulation.run()
    for goal in GOALS:
        assert simulation.kernel.seen[f"retry option: {goal}"], goal


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(1, 8 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    RetryOptionsSimulation(plan_of(seed)).run()


@pytest.mark.deep
def test_deletion_takes_the_failed_items_and_no_other_queue() -> None:
    simulation = RetryOptionsSimulation(plan_of(DELETING_SEEDS[0]))
    simulation.run()
    assert simulation.kernel.seen["failed items deleted"]
    assert simulation.kernel.seen["queue that is only named like failed items"]

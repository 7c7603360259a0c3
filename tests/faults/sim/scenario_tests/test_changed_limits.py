# SPDX-License-Identifier: Apache-2.0
"""Simulations of programs that change the limits of semaphores and queues."""

import pytest

from tests.faults.sim.scenarios.changed_limits import LimitsSimulation, plan_of

GOALS = {1: "a waiter with a low one held permits back", 2: "a refused program was accepted"}


@pytest.mark.parametrize("seed", GOALS)
def test_changed_limits_agree_with_reference_model(seed: int) -> None:
    simulation = LimitsSimulation(plan_of(seed))
    simulation.run()
    assert simulation.kernel.seen["limits: resized"]
    assert simulation.kernel.seen["limits: programs with different ones ran"]
    assert simulation.kernel.seen[f"limits: {GOALS[seed]}"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(100, 116))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    LimitsSimulation(plan_of(seed)).run()


@pytest.mark.deep
def test_permit_is_released_through_an_attachment_that_two_proxies_share() -> None:
    simulation = LimitsSimulation(plan_of(1987472416))
    simulation.run()
    assert simulation.kernel.seen["limits: another proxy kept the attachment"]

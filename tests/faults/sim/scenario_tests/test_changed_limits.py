# SPDX-License-Identifier: Apache-2.0
"""Simulations of programs that change the limits of semaphores and queues."""

from __future__ import annotations

import pytest

from dthreading.wire.versions import RESIZE_SINCE
from tests.faults.sim.scenarios.changed_limits import OLD_GROUP_SEEDS, LimitsSimulation, plan_of


@pytest.mark.parametrize("seed", [1, 2])
def test_changed_limits_agree_with_reference_model(seed: int) -> None:
    simulation = LimitsSimulation(plan_of(seed))
    simulation.run()
    assert simulation.kernel.seen["limits: resized"]
    assert simulation.kernel.seen["limits: a refused program was accepted"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(100, 116))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    LimitsSimulation(plan_of(seed)).run()


@pytest.mark.deep
def test_permit_is_released_through_an_attachment_that_two_proxies_share() -> None:
    simulation = LimitsSimulation(plan_of(1987472406))
    simulation.run()
    assert simulation.kernel.seen["limits: another proxy kept the attachment"]


@pytest.mark.deep
def test_limit_is_taken_over_in_the_oldest_group_that_allows_it() -> None:
    simulation = LimitsSimulation(plan_of(OLD_GROUP_SEEDS[0]))
    simulation.run()
    assert simulation.watch.reference.machine_version == RESIZE_SINCE
    assert simulation.kernel.seen["limit taken over"]
    assert simulation.kernel.seen["limits: a refused program was accepted"]

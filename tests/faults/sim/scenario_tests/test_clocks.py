# SPDX-License-Identifier: Apache-2.0
"""Simulations of claims, rate limits and timers on replicas whose times of day differ and are set."""

from collections import Counter

import pytest

from tests.faults.sim.scenarios.clocks import ClocksSimulation, plan_of
from tests.scale import SCALE


def test_periods_and_timers_follow_their_clocks() -> None:
    seen: Counter[str] = Counter()
    for seed in range(2):
        simulation = ClocksSimulation(plan_of(seed))
        simulation.run()
        seen += simulation.kernel.seen
    assert seen["fault: set a clock"]
    for what in "a claim", "a limited call":
        assert seen[f"clocks: {what} was granted again"], what
    for clock in "the steady clock", "the time of day":
        assert seen[f"clocks: a timer rang by {clock}"], clock


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(2, 8 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    ClocksSimulation(plan_of(seed)).run()

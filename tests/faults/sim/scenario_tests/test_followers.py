# SPDX-License-Identifier: Apache-2.0
"""Simulations in which followers wait without log entries."""

from collections import Counter

import pytest

from tests.faults.sim.scenarios.followers import FollowersSimulation, plan_of


@pytest.mark.deep
def test_followers_get_only_chosen_states_and_the_last_one() -> None:
    seen: Counter[str] = Counter()
    for seed in range(5):
        simulation = FollowersSimulation(plan_of(seed))
        simulation.run()
        seen.update(simulation.kernel.seen)
    assert seen["followers: waited without the log"]
    assert seen["followers: got the last state"]

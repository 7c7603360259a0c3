# SPDX-License-Identifier: Apache-2.0
"""Simulations of results and stopped jobs in which connections, leaders, sessions and processes fail."""

from collections import Counter

import pytest

from tests.faults.sim.scenarios.jobs import JobsSimulation
from tests.faults.sim.scenarios.lanes import plan_of
from tests.scale import SCALE

GOALS = (
    "jobs: a change of a stopped job was refused",
    "jobs: a result has expired",
    "jobs: a running job was failed",
    "jobs: a waiter has learnt that its job is done",
    "jobs: a waiter has learnt that its job is failed",
    "jobs: a waiting job was failed",
    "jobs: one job was retried",
    "jobs: the result of a stopped job was refused",
)


@pytest.mark.deep
def test_model_agrees_on_every_rule() -> None:
    seen: Counter[str] = Counter()
    for seed in range(1, 4 * SCALE):
        simulation = JobsSimulation(plan_of(seed))
        simulation.run()
        seen += simulation.kernel.seen
    assert not [goal for goal in GOALS if not seen[goal]]

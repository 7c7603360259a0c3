# SPDX-License-Identifier: Apache-2.0
"""Simulations of ids and lanes in which connections, leaders, sessions and processes fail."""

from collections import Counter

import pytest

from tests.faults.sim.scenarios.lanes import LanesSimulation, plan_of
from tests.scale import SCALE

GOALS = (
    "labels: a batch was put into a lane",
    "labels: a block has failed for good",
    "labels: a block was postponed",
    "labels: a duplicate was refused",
    "labels: a get was refused",
    "labels: a put has waited for room",
    "labels: an item was cancelled",
    "labels: a delayed item has joined its lane",
    "labels: a failed item was removed by its id",
    "labels: a ready item has lost its turn",
    "labels: a replaced item has not come back",
    "labels: a replacement has waited for the running item",
    "labels: a replacement has inherited a place",
    "labels: a waiting item was replaced",
    "labels: an item has come back to its lane",
    "batches: a last attempt has split one",
    "transaction: an id was taken",
    "session ended while it held",
)


def events_of(seed: int) -> Counter[str]:
    simulation = LanesSimulation(plan_of(seed))
    simulation.run()
    return simulation.kernel.seen


@pytest.mark.deep
def test_model_agrees_on_every_rule() -> None:
    seen = sum(map(events_of, range(1, 7 * SCALE)), Counter())
    assert not [goal for goal in GOALS if not seen[goal]]

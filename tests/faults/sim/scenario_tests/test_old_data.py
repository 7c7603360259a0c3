# SPDX-License-Identifier: Apache-2.0
"""Simulations of a group that is upgraded from the machine version of release 0.1.0, and whose objects are moved."""

from __future__ import annotations

import pytest

from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

OLD_DATA = Options("old-data")


@pytest.mark.parametrize("seed", [0, *[pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, 4 * SCALE)]])
def test_programs_go_on_while_state_is_adopted_and_objects_move(seed: int) -> None:
    seen = run_group(seed, OLD_DATA).kernel.seen
    assert seen["old data: a state was adopted"]
    assert seen["old data: calls wait at a moved object"]


def test_first_worker_replays_the_calls_and_timers_of_a_users_class() -> None:
    seen = run_group(NEW_SEEDS[0], OLD_DATA).kernel.seen
    assert seen["old data: a recorded call was answered"]
    assert seen["old data: a timer was replayed"]

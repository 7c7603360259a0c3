# SPDX-License-Identifier: Apache-2.0
"""Simulations in which threads and tasks deadlock: each deadlock is detected in time, with no false positives."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = 24 * SCALE


@pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(3, SEEDS))])
def test_deadlocks_are_detected_without_false_positives(seed: int) -> None:
    """The simulation does the checking. A fault-free one must produce some deadlocks."""
    seen = run_group(seed, Options("deadlocks")).kernel.seen
    if seed % 3 == 0:
        assert seen["deadlocks: warns"] >= seen["deadlocks: raises"] > 0


@pytest.mark.deep
def test_follower_may_warn_of_a_deadlock_until_it_learns_of_its_end() -> None:
    assert run_group(2434363161, Options("deadlocks")).kernel.seen["deadlocks: warns"]

# SPDX-License-Identifier: Apache-2.0
"""Worlds in which threads and tasks deadlock: each deadlock is found in time, and nothing else is called one."""

from __future__ import annotations

import pytest

from tests.faults.sim.runner import DEADLOCKS, run_group

SEEDS = 24


@pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(3, SEEDS))])
def test_deadlocks_are_found_and_nothing_else_is(seed: int) -> None:
    """The world judges. Where it is calm there has to be something to judge."""
    seen = run_group(seed, DEADLOCKS).kernel.seen
    if seed % 3 == 0:
        assert seen["deadlocks: warns"] >= seen["deadlocks: raises"] > 0

# SPDX-License-Identifier: Apache-2.0
"""Locks that stay in their processes, on the shipping client, whose threads are stopped between any two lines."""

from __future__ import annotations

import pytest

from tests.sim.running import KEEPING, run_group

SEEDS = [*range(3), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(3, 12))]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_kept_lock_has_one_holder(seed: int) -> None:
    """And fences grow, a free lock is not refused, none is lost without its session, and none stays held."""
    assert run_group(seed, KEEPING).kernel.seen["keeping: a local hold"]

# SPDX-License-Identifier: Apache-2.0
"""Simulations of ReadWriteLock in which connections, leaders, sessions and processes fail."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = 12 * SCALE


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, SEEDS))])
def test_writer_is_exclusive_and_waiters_are_served_in_order(seed: int) -> None:
    """The reference checks each log entry, and the program what its threads believe."""
    seen = run_group(seed, Options("read-write")).kernel.seen
    assert seen["read-write: readers met"]
    assert seen["read-write: waited in vain"]

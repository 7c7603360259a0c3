# SPDX-License-Identifier: Apache-2.0
"""Simulations of batches and `with task()` blocks in which connections, leaders, sessions and processes fail."""

from __future__ import annotations

import pytest

from tests.faults.sim.runner import QUEUES, run_group

SEEDS = 18
"""Each kind of queue three times, with and without redelivery."""


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, SEEDS))])
def test_blocks_acknowledge_exactly_their_items(seed: int) -> None:
    """The reference checks each log entry, and the history checker what the clients saw."""
    seen = run_group(seed, QUEUES).kernel.seen
    assert seen["jobs: a block was done"]
    assert seen["jobs: an item has failed"]

# SPDX-License-Identifier: Apache-2.0
"""Tasks of asyncio that are cancelled at any moment, in worlds where connections, leaders and sessions end."""

from __future__ import annotations

import pytest

from tests.faults.sim.runner import COROUTINES, run_group

SEEDS = 16


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, SEEDS))])
def test_cancellations_leave_nothing_behind(seed: int) -> None:
    """As docs/guarantees.md says of each call."""
    seen = run_group(seed, COROUTINES).kernel.seen
    if seed % 2 == 0:  # no outage is as long as a lease, so nearly all rounds count
        assert seen["coroutines: cancelled"] > 50
        assert seen["coroutines: void"] < seen["coroutines: rounds"] / 4


@pytest.mark.deep
def test_one_seed_is_one_story() -> None:
    """Or a failure could not be seen again."""
    assert run_group(1, COROUTINES).kernel.trace == run_group(1, COROUTINES).kernel.trace

# SPDX-License-Identifier: Apache-2.0
"""Simulations in which asyncio tasks are cancelled at any moment, while connections, leaders and sessions fail."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = 16 * SCALE


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, SEEDS))])
def test_task_cancellation_leaks_nothing(seed: int) -> None:
    """Each call behaves as docs/asyncio.md says."""
    seen = run_group(seed, Options("coroutines")).kernel.seen
    if seed % 2 == 0:  # no outage lasts a whole lease, so nearly all rounds count
        assert seen["coroutines: cancelled"] > 50
        assert seen["coroutines: void"] < seen["coroutines: rounds"] / 4


@pytest.mark.deep
def test_same_seed_gives_same_trace() -> None:
    """Otherwise a failure could not be replayed."""
    assert run_group(1, Options("coroutines")).kernel.trace == run_group(1, Options("coroutines")).kernel.trace


@pytest.mark.deep
def test_cancelled_put_stays_below_more_requeued_items_than_its_undo_searches() -> None:
    """This seed lowers `OLDER_MAX` to 1, and undoes two gets of a LifoQueue before a put."""
    run_group(2495745946, Options("coroutines"))

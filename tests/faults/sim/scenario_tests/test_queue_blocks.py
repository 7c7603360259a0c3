# SPDX-License-Identifier: Apache-2.0
"""Simulations of batches and `with task()` blocks in which connections, leaders, sessions and processes fail."""

import pytest

from tests.faults.sim.core.kernel import NEW_SEEDS
from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = 18 * SCALE
"""Each kind of queue three times, with and without redelivery."""


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, SEEDS))])
def test_blocks_acknowledge_exactly_their_items(seed: int) -> None:
    """The reference checks each log entry, and the history checker what the clients saw."""
    assert run_group(seed, Options("queues")).kernel.seen["jobs: a block was done"]


def test_queue_scenario_uses_up_deliveries() -> None:
    """Most seeds do, but a change to the product can change which."""
    assert any(run_group(seed, Options("queues")).kernel.seen["jobs: an item has failed"] for seed in range(SEEDS))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, 6))])
def test_delayed_items_are_neither_early_nor_lost(seed: int) -> None:
    seen = run_group(seed, Options("delays")).kernel.seen
    assert seen["jobs: a delayed item has come"]
    assert seen["jobs: a block was done"]


def test_item_of_an_interrupted_taker_goes_back() -> None:
    assert run_group(NEW_SEEDS[0], Options("queue-endings")).kernel.seen[
        "rounds: an interrupted taker's item went back"
    ]


def test_queues_are_cleared_retried_and_shut_down() -> None:
    seen = run_group(0, Options("queue-endings")).kernel.seen
    assert seen["rounds: a round has ended"]
    assert seen["rounds: clear found items"]
    assert seen["rounds: retry_failed found items"]


@pytest.mark.deep
def test_delayed_item_is_not_early_under_a_successor_with_a_faster_clock() -> None:
    run_group(4439464, Options("delays"))

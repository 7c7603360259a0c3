# SPDX-License-Identifier: Apache-2.0
"""Simulations of Dict, List and Value in which connections, leaders, sessions and processes fail."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.faults.sim.scenarios.containers import ASSIGNING_SEEDS, RENEWING_SEEDS
from tests.scale import SCALE

SEEDS = 12 * SCALE


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, SEEDS))])
def test_writes_are_atomic_and_happen_once(seed: int) -> None:
    """The reference checks each log entry, and the programs check their threads' results."""
    seen = run_group(seed, Options("containers")).kernel.seen
    assert seen["container: a write came too late"]
    assert seen["container: an entry has expired"]
    assert seen["containers: a wait has ended"]
    assert seen["containers: a wait has timed out"]


def test_assignment_loses_no_element_and_no_time_to_live() -> None:
    seen = run_group(ASSIGNING_SEEDS[0], Options("containers")).kernel.seen
    assert seen["container: an assignment met a time to live"]


def test_renewed_entry_does_not_expire_early() -> None:
    seen = run_group(RENEWING_SEEDS[1], Options("containers")).kernel.seen
    assert seen["containers: an entry was renewed"]
    assert seen["container: an entry has expired"]

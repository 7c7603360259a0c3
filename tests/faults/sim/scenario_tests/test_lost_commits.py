# SPDX-License-Identifier: Apache-2.0
"""Simulations in which a database loses commits: sessions end, fences go on growing, and earlier calls are kept."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

LOST_COMMITS = Options("lost-commits")
SEEDS = 7 * SCALE

GOALS = (
    "database: a snapshot is given back",
    "lost commits: renewed as stored",
    "lost commits: renewed from a longer log",
    "lost commits: a copy is renewed",
    "lost commits: a finished job is delivered again",
    "lost commits: a server waits for an operator",
    "lost commits: a job is put while no lock is granted",
)


def test_programs_go_on_in_a_renewed_group() -> None:
    simulation = run_group(1, LOST_COMMITS)
    assert simulation.kernel.seen["lost commits: renewed as stored"]
    assert simulation.kernel.seen["lost commits: a fence is granted after a renewal"]


@pytest.mark.deep
def test_invariants_hold_after_each_way_to_repair_a_loss() -> None:
    seen = sum((run_group(seed, LOST_COMMITS).kernel.seen for seed in range(2, 2 + SEEDS)), Counter())
    assert [goal for goal in GOALS if not seen[goal]] == []


@pytest.mark.deep
def test_seed_repeats_exactly() -> None:
    """A renewal reads the wall clock, and gives a copy a random id."""
    assert run_group(1, LOST_COMMITS).kernel.trace == run_group(1, LOST_COMMITS).kernel.trace

# SPDX-License-Identifier: Apache-2.0
"""Simulations in which all disks are slow, which must cost nothing but the speed of writes."""

from __future__ import annotations

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.faults.sim.scenarios.slow_disks import KINDS
from tests.scale import SCALE

SEEDS = 40 * SCALE
"""Each kind with each range of syncs, with three replicas and with five."""


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=[pytest.mark.deep] if seed >= len(KINDS) else []) for seed in range(SEEDS)]
)
def test_group_makes_progress_on_slow_disks(seed: int) -> None:
    simulation = run_group(seed, Options("slow-disks"))
    (fault,) = simulation.plan.faults
    assert simulation.kernel.seen[f"slow disks: {fault.kind}"]
    if fault.kind == "follower returns":
        assert simulation.kernel.seen["a fetched snapshot is installed"]


@pytest.mark.parametrize("seed", [2357, 530064794])
def test_candidate_that_waits_for_several_syncs_is_not_outbid(seed: int) -> None:
    """Five replicas take up to two seconds for a sync. Some promise long before the candidate can lead."""
    run_group(seed, Options("slow-disks"))


def test_slow_leader_hands_over_to_quickest_follower() -> None:
    """Several followers have every entry, and the first of them has a slow disk too."""
    run_group(700621, Options("slow-disks"))


def test_election_ends_after_two_replicas_have_won_one_round() -> None:
    """The successor's promise takes longer than another follower's timeout. Each winner then outbids the other once."""
    run_group(464496830, Options("slow-disks"))


def test_candidate_that_needs_a_snapshot_is_passed_over() -> None:
    """Its voters have compacted entries that it lacks. Another replica leads seconds before its copy is complete."""
    run_group(2457274066, Options("slow-disks"))


@pytest.mark.parametrize("seed", [700297, 700337])
def test_read_that_shares_a_slow_sync_with_a_later_write_is_not_late(seed: int) -> None:
    run_group(seed, Options("slow-disks"))

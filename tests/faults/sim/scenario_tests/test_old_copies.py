# SPDX-License-Identifier: Apache-2.0
"""Simulations in which a group's disks are set back: fences go on growing, and lost grants end their sessions."""

from collections import Counter

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

GOALS = (
    "old copies: noticed",
    "old copies: unnoticed",
    "old copies: a fence is granted afterwards",
    "old copies: a holder's grant is lost",
)


def test_programs_go_on_after_their_group_is_set_back() -> None:
    seen = sum((run_group(seed, Options("old-copies")).kernel.seen for seed in range(4 * SCALE)), Counter())
    assert [goal for goal in GOALS if not seen[goal]] == []


def test_lost_grant_is_noticed_after_a_snapshot_and_a_second_start() -> None:
    run_group(2797891054, Options("old-copies"))

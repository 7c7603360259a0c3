# SPDX-License-Identifier: Apache-2.0
"""Simulations whose replicas' files are copied, damaged and salvaged."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SALVAGE = Options("salvage")
SEEDS = 6 * SCALE

GOALS = (
    "damage has cost nothing",
    "calls have lost their object",
    "an object has its changes after a gap",
    "an object has lost its later changes",
    "an upload has preceded a gap",
)


def test_object_of_class_keeps_its_changes_after_a_gap() -> None:
    assert run_group(1, SALVAGE).kernel.seen["salvage: an object has its changes after a gap"]


@pytest.mark.deep
def test_report_tells_of_each_kind_of_loss() -> None:
    seen = sum((run_group(seed, SALVAGE).kernel.seen for seed in range(SEEDS)), Counter())
    assert [goal for goal in GOALS if not seen[f"salvage: {goal}"]] == []


@pytest.mark.deep
def test_object_that_has_missed_a_change_is_not_patched_after_an_upgrade_of_its_class() -> None:
    run_group(14, SALVAGE)


@pytest.mark.deep
def test_value_whose_part_is_lost_is_not_stored() -> None:
    run_group(204, SALVAGE)


@pytest.mark.deep
def test_entry_that_was_never_chosen_returns_if_the_snapshot_that_replaced_it_is_lost() -> None:
    assert run_group(2493879469, SALVAGE).kernel.seen["salvage: an entry that was never chosen is applied"]


@pytest.mark.deep
def test_identity_file_whose_version_is_damaged_can_be_moved_away_as_advised() -> None:
    assert run_group(2381494112, SALVAGE).kernel.seen["salvage: the identity file had to be moved away"]


@pytest.mark.deep
def test_object_in_its_initial_state_may_be_missing_if_only_a_lost_call_has_kept_it() -> None:
    run_group(2749021538, SALVAGE)

# SPDX-License-Identifier: Apache-2.0
"""Simulations in which the log and the snapshots of an earlier release are converted."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.faults.sim.scenarios.conversion import Restart
from tests.faults.sim.scenarios.old_data import Data, seed_of
from tests.scale import SCALE

OLD_DATA = Options("old-data")
SEEDS = 3 * len(Data) * len(Restart) * SCALE


def events_of(data: Data, restart: Restart = Restart.ALL) -> Counter[str]:
    return run_group(seed_of(data, restart), OLD_DATA).kernel.seen


def test_conversion_settles_entries_that_were_not_known_as_chosen() -> None:
    assert events_of(Data.PRIMITIVES)["old data: an entry of the earlier release was settled"]


def test_majority_converts_without_the_others() -> None:
    assert events_of(Data.RETURNED_ITEMS, Restart.MAJORITY)["old data: a majority has converted it"]


def test_running_group_is_converted_one_replica_at_a_time() -> None:
    seen = events_of(Data.RETURNED_ITEMS, Restart.ONE_BY_ONE)
    assert seen["old data: the earlier release leads again"]
    assert seen["priorities: an item has returned in an old group"]


def test_objects_of_the_first_release_are_adopted_replayed_and_moved() -> None:
    seen = events_of(Data.FIRST_RELEASE)
    assert seen["old data: a state was adopted"]
    assert seen["old data: calls wait at a moved object"]
    assert seen["old data: a recorded call was answered"]
    assert seen["old data: a timer was replayed"]


def test_jobs_at_the_tail_get_their_priorities_back() -> None:
    assert events_of(Data.FAILING_JOBS)["priorities: an item has left the tail"]


def test_limit_is_taken_over_by_the_oldest_rules_that_allow_it() -> None:
    seen = events_of(Data.CHANGED_LIMITS)
    assert seen["limit taken over"]
    assert seen["limits: a refused program was accepted"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(SEEDS))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    run_group(seed, OLD_DATA)

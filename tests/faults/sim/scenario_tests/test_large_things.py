# SPDX-License-Identifier: Apache-2.0
"""Simulations of items, values and changes in parts, whose callers are interrupted, cancelled and killed."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

LARGE = Options("large")
SEEDS = 20 * SCALE

WORK = ("a fetch of an item", "a large change", "an upload of a value", "an upload of an item")


def test_all_jobs_are_done_although_callers_are_cut_short() -> None:
    seen = run_group(4, LARGE).kernel.seen
    assert seen["large: a thread was interrupted"]
    assert seen["large: a task was cancelled"]
    assert seen["large: all jobs were done"]


@pytest.mark.deep
def test_invariants_hold_in_the_middle_of_each_kind_of_work() -> None:
    seen = sum((run_group(seed, LARGE).kernel.seen for seed in range(SEEDS)), Counter())
    assert [work for work in WORK if not seen[f"parts: a twin's restore during {work}"]] == []
    for event in "a new leader", "a session's end", "a withdrawal":
        assert any(seen[f"parts: {event} during {work}"] for work in WORK), event


@pytest.mark.deep
def test_seed_repeats_exactly() -> None:
    """Item references are random, and tasks are cancelled by timers."""
    assert run_group(4, LARGE).kernel.trace == run_group(4, LARGE).kernel.trace


@pytest.mark.deep
def test_interrupted_get_whose_session_has_ended_leaves_no_parts() -> None:
    run_group(2500000012, LARGE)

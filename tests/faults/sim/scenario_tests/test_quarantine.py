# SPDX-License-Identifier: Apache-2.0
"""Simulations in which bugs put objects in quarantine, and programs delete those."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

QUARANTINE = Options("quarantine")
SEEDS = 16 * SCALE

PLACES = ("the start", "the middle", "the end", "acquire", "withdrawn", "abandoned", "acknowledged", "_wake")


def test_callers_of_broken_object_are_told_and_delete_it() -> None:
    seen = run_group(2, QUARANTINE).kernel.seen
    assert seen["quarantine: several callers were refused"]
    assert seen["quarantine: a caller was told"]
    assert seen["quarantine: a caller has deleted an object"]


@pytest.mark.deep
def test_replicas_agree_wherever_a_bug_strikes() -> None:
    seen = sum((run_group(seed, QUARANTINE).kernel.seen for seed in range(SEEDS)), Counter())
    assert [place for place in PLACES if not seen[f"quarantine: a bug in {place}"]] == []
    assert seen["quarantine: a replica has restored a broken object"]


@pytest.mark.deep
def test_run_ends_although_broken_condition_has_pinned_its_lock() -> None:
    run_group(6, QUARANTINE)


@pytest.mark.deep
def test_interrupted_party_breaks_the_next_round_of_another_thread_with_the_usual_error() -> None:
    run_group(2238683334, QUARANTINE)


@pytest.mark.deep
def test_permit_is_released_at_the_deleted_semaphore_although_another_thread_was_told_first() -> None:
    run_group(2797891037, QUARANTINE)


@pytest.mark.deep
def test_seed_repeats_exactly() -> None:
    assert run_group(2, QUARANTINE).kernel.trace == run_group(2, QUARANTINE).kernel.trace

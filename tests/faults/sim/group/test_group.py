# SPDX-License-Identifier: Apache-2.0
"""Seeded simulations of whole groups with real client sessions. A failure shows the command that replays it."""

import pytest

from tests.faults.sim.runner import run_group


def test_client_guarantees_hold_under_faults(group_seed: int) -> None:
    """Exclusion holds under leases, fences are unique, live getters get each item once, and no waiter is lost."""
    run_group(group_seed)


def test_same_seed_gives_same_trace() -> None:
    """Otherwise a failing seed could not be replayed."""
    traces = [run_group(seed).kernel.trace for seed in (3, 3, 4)]
    assert traces[0] == traces[1] != traces[2]


@pytest.mark.deep
def test_lost_session_may_last_while_its_successor_resumes_it_without_hearing_the_answers() -> None:
    run_group(142427538)


@pytest.mark.deep
def test_late_answer_to_relayed_query_does_not_reach_another_operator_after_restart() -> None:
    run_group(770853368)


@pytest.mark.deep
def test_logged_read_may_be_answered_by_the_entry_that_drops_its_object() -> None:
    run_group(2381494174)

# SPDX-License-Identifier: Apache-2.0
"""Simulations of transactions in which connections, leaders, sessions and processes fail."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = 8 * SCALE
EVENTS = {
    "answered from the call slot",
    "transaction: a value was no number",
    "transaction: an expectation was not met",
    "transaction: another queue was full",
    "transaction: it has timed out",
    "transaction: it has waited for a container",
    "transaction: it has waited for room",
    "transaction: its block was lost",
}


def test_bank_keeps_its_total_and_each_job_counts_once() -> None:
    seen = run_group(0, Options("transactions")).kernel.seen
    assert seen["bank: audited"]
    assert seen["pipeline: checked"]


@pytest.mark.deep
def test_invariants_hold_for_each_way_to_wait_or_fail() -> None:
    seen = sum((run_group(seed, Options("transactions")).kernel.seen for seed in range(1, SEEDS)), Counter())
    assert not EVENTS - seen.keys()


@pytest.mark.deep
def test_turn_for_a_whole_container_stays_behind_a_waiting_transaction() -> None:
    run_group(652418703, Options("transactions"))

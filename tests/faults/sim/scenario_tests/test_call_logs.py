# SPDX-License-Identifier: Apache-2.0
"""Simulations of a busy queue's shared call log."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

CALL_LOGS = Options("call-logs")
SEEDS = 20 * SCALE

EVENTS = (
    "a copy of an entry",
    "an entry lets waiters go on",
    "a kill tears a record",
    "a full disk tears a record",
    "the replica is killed before it writes an entry",
    "the replica is killed before it removes a file",
)


def test_calls_are_made_in_files() -> None:
    seen = run_group(0, CALL_LOGS).kernel.seen
    assert all(seen[f"call log: {event}"] for event in ("put", "get", "task_done", "an entry"))


@pytest.mark.deep
def test_queue_stays_exact_under_kills_and_torn_records() -> None:
    seen = sum((run_group(seed, CALL_LOGS).kernel.seen for seed in range(SEEDS)), Counter())
    assert not [event for event in EVENTS if not seen[f"call log: {event}"]]

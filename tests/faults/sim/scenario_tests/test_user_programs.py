# SPDX-License-Identifier: Apache-2.0
"""User programs see only documented errors, in simulations with outages about as long as their leases."""

from __future__ import annotations

import threading
from collections import Counter

import pytest

from tests.faults.sim.runner import PROGRAMS, run_group

MET = (
    "`acquire` of an `RLock` by the thread that holds it: LockLost",
    "`release` of a lock: LockLost",
    "`notify`: LockLost",
    "`Condition.wait`: LockLost",
    "`Barrier.wait`: BrokenBarrierError",
    "`Event.set`: OutcomeUnknown",
    "`put`: OutcomeUnknown",
    "program: passed a barrier",
)


def test_programs_see_only_documented_errors(program_seed: int) -> None:
    """In each `except` of a program stands what docs/guarantees.md says of that call, and it goes on from there."""
    run_group(program_seed, PROGRAMS)


@pytest.mark.deep
def test_program_scenario_covers_each_error() -> None:
    """Else the simulations would promise nothing of it."""
    seen = sum((run_group(seed, PROGRAMS).kernel.seen for seed in (0, 2, 4)), start=Counter[str]())
    assert [what for what in MET if not seen[what]] == []


def test_same_seed_gives_same_trace_and_leaks_no_threads() -> None:
    """They run one at a time, and none is left when the simulation has ended."""
    before = threading.active_count()
    traces = [run_group(3, PROGRAMS).kernel.trace for _ in range(2)]
    assert traces[0] == traces[1]
    assert threading.active_count() == before

# SPDX-License-Identifier: Apache-2.0
"""User programs see only documented errors, in simulations with outages about as long as their leases."""

import threading
from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group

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
    """Each call raises only what docs/guarantees.md lists for it, and the program continues afterwards."""
    run_group(program_seed, Options("programs"))


@pytest.mark.deep
def test_program_scenario_covers_each_error() -> None:
    """Otherwise the simulations would not test those errors."""
    seen = sum((run_group(seed, Options("programs")).kernel.seen for seed in (0, 2, 4)), start=Counter[str]())
    assert [what for what in MET if not seen[what]] == []


def test_same_seed_gives_same_trace_and_leaks_no_threads() -> None:
    """The threads run one at a time, and none is left after the simulation."""
    before = threading.active_count()
    traces = [run_group(3, Options("programs")).kernel.trace for _ in range(2)]
    assert traces[0] == traces[1]
    assert threading.active_count() == before

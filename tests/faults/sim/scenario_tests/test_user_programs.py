# SPDX-License-Identifier: Apache-2.0
"""Programs, as users write them, in worlds where outages are as long as leases: what they hear is what is promised."""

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


def test_programs_hear_what_is_promised(program_seed: int) -> None:
    """In each `except` of a program stands what docs/guarantees.md says of that call, and it goes on from there."""
    run_group(program_seed, PROGRAMS)


@pytest.mark.deep
def test_each_error_is_met() -> None:
    """Else the worlds would promise nothing of it."""
    seen = sum((run_group(seed, PROGRAMS).kernel.seen for seed in (0, 2, 4)), start=Counter[str]())
    assert [what for what in MET if not seen[what]] == []


def test_one_seed_is_one_story_though_threads_tell_it() -> None:
    """They run one at a time, and none is left when the world has ended."""
    before = threading.active_count()
    traces = [run_group(3, PROGRAMS).kernel.trace for _ in range(2)]
    assert traces[0] == traces[1]
    assert threading.active_count() == before

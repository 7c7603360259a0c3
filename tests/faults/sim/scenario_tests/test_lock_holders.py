# SPDX-License-Identifier: Apache-2.0
"""Simulations of changes under lost locks, of signal handlers in waits, and of locks that are kept beside others."""

from collections import Counter

import pytest

from tests.faults.sim.scenarios.lock_holders import MAKERS, HoldersSimulation, plan_of

KINDS = pytest.mark.parametrize("kind", range(len(MAKERS)))
SEEDS_MAX = 10
"""How many seeds a test may need until its case has occurred."""


def run_until_seen(program: str, kind: int, case: str) -> None:
    for seed in range(kind, SEEDS_MAX * len(MAKERS), len(MAKERS)):
        if run(program, seed)[case]:
            return
    pytest.fail(f"no simulation has had the case {case!r}")


def run(program: str, seed: int) -> Counter[str]:
    simulation = HoldersSimulation(plan_of(seed, program))
    simulation.run()
    return simulation.kernel.seen


@KINDS
def test_change_under_lock_is_sent_only_in_session_of_the_hold(kind: int) -> None:
    run_until_seen("fenced", kind, "fencing: a change was refused")


@KINDS
def test_signal_handler_gets_lock_that_its_thread_waits_for(kind: int) -> None:
    """Also, the lock never has two holders, no thread waits forever, and it is free at the end."""
    run_until_seen("signalled", kind, "signals: a handler ran in a wait")


@KINDS
def test_lock_is_not_kept_beside_another_hold(kind: int) -> None:
    run_until_seen("jobs", kind, "keeping: between jobs")


@pytest.mark.deep
@pytest.mark.parametrize("program", HoldersSimulation.kinds)
@pytest.mark.parametrize("seed", range(100, 112))
def test_invariants_hold_for_further_seeds(program: str, seed: int) -> None:
    run(program, seed)


@pytest.mark.deep
def test_two_answers_of_one_entry_may_report_the_same_grant() -> None:
    run("signalled", 1049865313)

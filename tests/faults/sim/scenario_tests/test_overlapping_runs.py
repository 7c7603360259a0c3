# SPDX-License-Identifier: Apache-2.0
"""Simulations of runs of a script that overlap at its unnamed queue."""

import pytest

from tests.faults.sim.scenarios.overlapping_runs import OverlappingSimulation, plan_of

GOALS = (
    "an owner has received its job",
    "a get has waited for the owner",
    "refused, since the queue has an owner",
    "refused, since it has met another run",
    "refused, since it may have had a refused run's items",
    "a refusal has ended a wait",
    "a refused run has called again",
)


def test_runs_are_kept_apart_as_the_reference_model_says() -> None:
    simulation = OverlappingSimulation(plan_of(1))
    simulation.run()
    assert not [goal for goal in GOALS if not simulation.kernel.seen[f"owners: {goal}"]]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(100, 108))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    OverlappingSimulation(plan_of(seed)).run()


def test_same_seed_gives_same_trace() -> None:
    """Otherwise a failure could not be replayed."""
    first, second = OverlappingSimulation(plan_of(1)), OverlappingSimulation(plan_of(1))
    first.run()
    second.run()
    assert first.kernel.trace == second.kernel.trace

# SPDX-License-Identifier: Apache-2.0
"""Simulations of semaphores that carry signals to processes which are paused, cut off or killed."""

import pytest

from tests.faults.sim.replay import main as replay
from tests.faults.sim.runner import Options, run_group
from tests.faults.sim.scenarios.signals import MEMORY, Variant
from tests.scale import SCALE


@pytest.mark.parametrize("variant", Variant, ids=lambda variant: variant.name.lower())
def test_signals_are_neither_lost_nor_doubled(variant: Variant) -> None:
    simulation = run_group(variant.value, Options("signals"))
    seen = simulation.kernel.seen
    if variant is Variant.PAUSES:
        assert seen["signal passed on"]
        assert seen[f"signals: held {MEMORY}"]


@pytest.mark.deep
def test_permits_of_a_silently_killed_holder_return_when_they_are_wanted() -> None:
    assert replay(["signals", "158"]) == 0


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(100, 100 + 8 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    run_group(seed, Options("signals"))


@pytest.mark.deep
def test_waiter_that_is_paused_again_while_it_gives_a_permit_back_logs_the_loss() -> None:
    """In this seed, both a thread and a task do."""
    assert run_group(4439910, Options("signals")).kernel.seen["signals: a permit could not be given back"] == 2


@pytest.mark.deep
def test_forgotten_semaphore_gains_the_permit_of_a_holder_that_dies_before_a_release() -> None:
    assert run_group(1987472548, Options("signals")).kernel.seen["signals: a permit returned before the first release"]

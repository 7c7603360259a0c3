# SPDX-License-Identifier: Apache-2.0
"""Which seeds draw tiny thresholds, and that these reach the code for large things."""

import random

import pytest

from tests.faults.sim.group import thresholds
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.runner import Options, run_group


@pytest.mark.parametrize("seed", [0, NEW_SEEDS[0] - 1])
def test_earlier_seed_keeps_real_thresholds(seed: int) -> None:
    assert Options("queues").simulation(seed).thresholds == []


def test_each_threshold_is_in_force_only_during_the_run() -> None:
    """This also fails if a module no longer has a constant that is listed for it."""
    for seed in range(30):
        rng = random.Random(seed)
        of_scenarios = thresholds.draw_for_classes(rng) + thresholds.draw_for_owners(rng)
        for drawn in thresholds.draw_neutral(rng), thresholds.draw_all(rng, entries_max=10), of_scenarios:
            places = [(module, name) for name, _, modules in drawn for module in modules]
            real = [getattr(*place) for place in places]
            with thresholds.lowered(drawn):
                assert all(getattr(module, name) == value for name, value, modules in drawn for module in modules)
            assert [getattr(*place) for place in places] == real


@pytest.mark.deep
def test_model_follows_change_of_user_object_in_parts() -> None:
    assert run_group(NEW_SEEDS[14]).kernel.seen["object: a change came in parts"]


@pytest.mark.deep
@pytest.mark.parametrize("scenario", ["containers", "priorities", "queues", "rate-limits", "transactions"])
def test_models_hold_with_neutral_thresholds(scenario: str) -> None:
    assert run_group(NEW_SEEDS[0], Options(scenario)).thresholds

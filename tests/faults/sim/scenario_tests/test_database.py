# SPDX-License-Identifier: Apache-2.0
"""Simulations with the log in a database: nothing is lost, run twice or held twice, and no waiter is stuck."""

import pytest

from replicas.objects.fence_floors import restore_floor
from tests.faults.sim.group.plan import CLASSES_FIRST
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.runner import Options, run_group

MET = (
    "database: a snapshot is saved",
    "database: a snapshot is loaded",
    "database: a snapshot is given back",
    "database: a request came after its connection had ended",
)


def test_database_scenario_reaches_coverage_goals() -> None:
    met = {what for seed in range(4) for what in run_group(seed, Options("database")).kernel.seen}
    assert [what for what in MET if what not in met] == []


def test_user_classes_run_on_database_log() -> None:
    assert run_group(CLASSES_FIRST, Options("database")).kernel.seen["object: another call let one go on"]


@pytest.mark.deep
def test_fences_leap_after_database_has_lost_entries() -> None:
    simulation = run_group(NEW_SEEDS[0], Options("database"))
    assert simulation.kernel.seen["database: fences leap"]
    assert simulation.watch.reference.fence > restore_floor(0, now_s=0)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(4, 20))
def test_database_scenario_passes(seed: int) -> None:
    assert run_group(seed, Options("database")).watch.top

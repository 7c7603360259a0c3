# SPDX-License-Identifier: Apache-2.0
"""Simulations with users' classes: some seeds have them, and those reach their coverage goals."""

import pytest

from tests.faults.sim.group.plan import CLASSES_EVERY, CLASSES_FIRST
from tests.faults.sim.runner import DRAWN, Options, run_group
from tests.faults.sim.scenarios import deploys

MET = (
    "object: a call failed half way",
    "object: another call let one go on",
    "object: its class was upgraded",
    "object: something was due",
    "object: an entry did not count",
    "worker: a call ended it",
    "worker: it died with its answers",
    "Object.call: in vain",
)


def test_user_class_scenario_covers_all_call_kinds() -> None:
    """The simulation fails unless each answer and state equals that of the plain class."""
    missing = set(MET)
    rare_seed = 446  # one of the few in which an entry does not count
    for seed in (rare_seed, *range(CLASSES_FIRST, CLASSES_FIRST + 10 * CLASSES_EVERY, CLASSES_EVERY)):
        seen = run_group(seed).kernel.seen
        missing = {what for what in missing if not seen[what]}
        if not missing:
            break
    assert not missing


def test_deploy_scenario_covers_failed_upgrades_and_rollbacks() -> None:
    missing = {
        "object: its class was upgraded",
        "object: it stayed with a served version",
        "object: its class went back",
        "object: a caller's version was not served",
    }
    for seed in range(10):
        simulation = deploys.DeploysSimulation(deploys.plan_of(seed))
        simulation.run()
        missing = {what for what in missing if not simulation.kernel.seen[what]}
        if not missing:
            break
    assert not missing


def test_only_some_seeds_have_user_classes() -> None:
    """The other seeds are unaffected."""
    having = {seed for seed in range(20 * CLASSES_EVERY) if DRAWN.plan(seed).brings}
    assert len(having) >= 10
    assert {seed % CLASSES_EVERY for seed in having} == {CLASSES_FIRST % CLASSES_EVERY}
    assert min(having) == CLASSES_FIRST


@pytest.mark.deep
def test_waiting_read_is_refused_when_its_class_is_replaced() -> None:
    run_group(2500000000, Options("deploys"))


def test_idle_objects_are_upgraded_or_made_anew_in_a_deploy() -> None:
    seen = run_group(deploys.SEVERAL_TILLS_SEEDS[1], Options("deploys")).kernel.seen
    assert seen["object: it was upgraded without a call"]
    assert seen["object: it was made anew when its class went back"]


@pytest.mark.deep
def test_object_is_reset_by_a_served_program_in_a_deploy() -> None:
    assert run_group(deploys.SEVERAL_TILLS_SEEDS[4], Options("deploys")).kernel.seen[
        "object: it was reset as a version"
    ]

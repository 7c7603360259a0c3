# SPDX-License-Identifier: Apache-2.0
"""Worlds whose log a database keeps: nothing is lost, done twice or held by two, and nobody is left waiting."""

from __future__ import annotations

import pytest

from tests.faults.sim.group.plan import CLASSES_FIRST
from tests.faults.sim.runner import DATABASE, run_group

MET = (
    "database: a snapshot is saved",
    "database: a snapshot is loaded",
    "database: a snapshot is given back",
    "database: a question came after its connection had ended",
)


def test_what_is_worth_meeting_is_met() -> None:
    met = {what for seed in range(4) for what in run_group(seed, DATABASE).kernel.seen}
    assert [what for what in MET if what not in met] == []


def test_users_classes_run_there() -> None:
    assert run_group(CLASSES_FIRST, DATABASE).kernel.seen["object: another call let one go on"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(4, 20))
def test_a_world(seed: int) -> None:
    assert run_group(seed, DATABASE).watch.top

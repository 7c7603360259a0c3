# SPDX-License-Identifier: Apache-2.0
"""Simulations in which Ctrl-C interrupts `get` and `task_done`."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, 6 * SCALE))]


@pytest.mark.parametrize("seed", SEEDS)
def test_record_of_tasks_agrees_with_the_group_after_an_interrupt(seed: int) -> None:
    assert run_group(seed, Options("interrupted-tasks")).kernel.seen["tasks: the record was right after an interrupt"]

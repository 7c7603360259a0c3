# SPDX-License-Identifier: Apache-2.0
"""Simulations of a process whose uploads take longer than its lease."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE


def test_session_and_reads_outlast_uploads() -> None:
    simulation = run_group(0, Options("uploads"))
    assert simulation.kernel.seen["uploads: a read waited for more than a lease"]


def test_put_reports_its_outcome_despite_reconnections_and_a_quota() -> None:
    simulation = run_group(1, Options("uploads"))
    assert simulation.kernel.seen["uploads: resent a call"]
    assert simulation.kernel.seen["uploads: refused by the quota"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(100, 100 + 4 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    run_group(seed, Options("uploads"))

# SPDX-License-Identifier: Apache-2.0
"""Simulations of stray releases, and of processes that exit with the permits of a private semaphore."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE


def test_stray_releases_are_refused_and_private_permits_stay_taken() -> None:
    seen = run_group(1, Options("releases")).kernel.seen
    assert seen["releases: a stray one raised RuntimeError"]
    assert seen["releases: a stray one raised ValueError"]
    assert seen["private permits stayed taken"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(100, 100 + 4 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    run_group(seed, Options("releases"))

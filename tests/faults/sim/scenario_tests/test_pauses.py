# SPDX-License-Identifier: Apache-2.0
"""Simulations of processes that are paused between their calls for longer than their leases."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE


def test_change_after_a_pause_happens_once_or_finds_the_group_unreachable() -> None:
    seen = run_group(0, Options("pauses")).kernel.seen
    assert seen["pauses: went on in a new session"]
    assert seen["pauses: went on in the same session"]
    assert seen["pauses: unreachable"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(1, 1 + 3 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    run_group(seed, Options("pauses"))

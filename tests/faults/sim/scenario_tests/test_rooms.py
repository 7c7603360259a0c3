# SPDX-License-Identifier: Apache-2.0
"""Simulations of a group whose members have different room."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

ROOMS = Options("rooms")


def test_producers_are_refused_and_the_consumer_goes_on() -> None:
    seen = run_group(1, ROOMS).kernel.seen
    assert seen["rooms: a producer is refused"]
    assert seen["rooms: a job is done"]
    assert seen["rooms: a log is full"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(2, 2 + 4 * SCALE))
def test_invariants_hold_for_further_seeds(seed: int) -> None:
    run_group(seed, ROOMS)

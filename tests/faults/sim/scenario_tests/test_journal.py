# SPDX-License-Identifier: Apache-2.0
"""Simulations of a replica that has the embedded group's journal."""

from collections import Counter

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

JOURNAL = Options("journal")
SEEDS = 8 * SCALE


def test_named_data_survives_power_cut_that_loses_entries() -> None:
    assert run_group(2000000041, JOURNAL).kernel.seen["journal: named data has survived such a cut"]


@pytest.mark.deep
def test_killed_replica_and_power_cuts_keep_their_promises() -> None:
    seen = sum((run_group(seed, JOURNAL).kernel.seen for seed in range(SEEDS)), Counter())
    assert seen["fault: kill replica"]
    assert seen["journal: a power cut has lost entries"]

# SPDX-License-Identifier: Apache-2.0
"""Simulations of storage alone through many crashes. `SIM_SEEDS` or `--sim-seeds` runs more of them."""

from __future__ import annotations

import pytest

from tests.faults.sim.storage.simulation import Directory

SEEDS = 150
"""Two seconds."""


@pytest.mark.parametrize("first", range(0, SEEDS, 50))
def test_synced_data_survives_repeated_crashes(first: int) -> None:
    """Whatever the processes before have begun and not finished, and however often they fell."""
    for seed in range(first, first + 50):
        Directory(seed).run()


def test_repaired_log_is_readable_after_older_segments_are_dropped() -> None:
    """A batch that opened its segment was in doubt, and was replaced in the next one. Then a snapshot drops all older
    segments, and the power goes before this one is dropped, or an older sector in that batch is taken for rot.
    """
    Directory(84).run()

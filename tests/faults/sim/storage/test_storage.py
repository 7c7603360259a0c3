# SPDX-License-Identifier: Apache-2.0
"""Simulations of storage alone through many crashes."""

import pytest

from tests.faults.sim.storage.simulation import Directory
from tests.scale import SCALE

SEEDS = 150 * SCALE
"""These take two seconds."""


@pytest.mark.parametrize("first", range(0, SEEDS, 50))
def test_synced_data_survives_repeated_crashes(first: int) -> None:
    """This holds whatever earlier processes left unfinished, and however often they crashed."""
    for seed in range(first, first + 50):
        Directory(seed).run()


def test_repaired_log_is_readable_after_older_segments_are_dropped() -> None:
    """A doubtful batch at the start of a segment was replaced in the next segment.

    A snapshot then drops all older segments, and either the power fails before this one is dropped, or a stale sector
    in that batch looks like corruption.
    """
    Directory(84).run()

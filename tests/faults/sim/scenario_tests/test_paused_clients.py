# SPDX-License-Identifier: Apache-2.0
"""Simulations in which programs pause for longer than their leases, and re-execute themselves with exec().

All the usual guarantees hold, and no program relies on a session that the log has ended.
"""

from collections import Counter

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = range(4 * SCALE)


def test_paused_holder_keeps_or_loses_lock_without_second_holder() -> None:
    seen = sum((run_group(seed, Options("paused-clients")).kernel.seen for seed in SEEDS), start=Counter[str]())
    assert seen["went on with its lock"]
    assert seen["lost its lock"]

# SPDX-License-Identifier: Apache-2.0
"""Simulations of the embedded group in which holders and waiters are stopped for longer than their leases."""

from collections import Counter

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = range(3 * SCALE)


def test_stopped_process_keeps_what_it_has_received_and_nothing_else() -> None:
    seen = sum((run_group(seed, Options("stopped-processes")).kernel.seen for seed in SEEDS), start=Counter[str]())
    assert seen["stopped: went on with what it held"]
    assert seen["taken back: a wait"]
    assert seen["taken back: a grant"]
    assert seen["taken back: a kept lock"]


def test_seed_does_not_depend_on_earlier_simulations() -> None:
    """Each `task()` block takes a token from a counter of the client."""
    first, second = (run_group(1, Options("stopped-processes")).kernel.trace for _ in range(2))
    assert first == second

# SPDX-License-Identifier: Apache-2.0
"""Runs a batch of simulations and collects their results: the job of one worker process in a long run."""

from __future__ import annotations

import time
import traceback

from tests.faults.sim.runner import DRAWN, Options, in_long_run, run_group
from tests.faults.sim.summary import NOTHING, Tally


def simulations(seeds: range, options: Options = DRAWN) -> tuple[Tally, list[tuple[int, str]]]:
    """Run these seeds in sequence, and return their totals and failures."""
    tally = NOTHING
    failures: list[tuple[int, str]] = []
    for seed in seeds:
        before = time.process_time()
        try:
            simulation = run_group(seed, in_long_run(seed, options))
        except Exception:
            failures.append((seed, traceback.format_exc()))
            continue
        kernel = simulation.kernel
        calls = sum(client.calls for client in simulation.everyone)
        cpu_s = time.process_time() - before
        tally = tally.plus(Tally(1, kernel.now_us / 1e6, cpu_s, calls, kernel.seen))
    return tally, failures

# SPDX-License-Identifier: Apache-2.0
"""Runs one simulation and collects its result: the job of a worker process in a long run."""

import logging
import signal
import time
import traceback
import warnings
from collections import Counter
from typing import NamedTuple

from tests.faults.sim.runner import Options, run_group
from tests.faults.sim.summary import Tally


class Result(NamedTuple):
    """The result of one simulation."""

    scenario: str
    seed: int
    tally: Tally
    failure: str
    """The traceback, or "" if the simulation passed."""


def prepare_worker() -> None:
    """Leave Ctrl-C to the main process. It is here because a worker cannot import a package's `__main__`."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # The simulated programs' warnings would hide the failures.
    logging.getLogger().addHandler(logging.NullHandler())
    warnings.simplefilter("ignore")


def simulate(scenario: str, seed: int) -> Result:
    """Run one seed of a scenario."""
    before = time.process_time()
    try:
        simulation = run_group(seed, Options(scenario))
    except Exception:
        return Result(
            scenario, seed, Tally(1, 1, 0.0, time.process_time() - before, 0, Counter()), traceback.format_exc()
        )
    kernel = simulation.kernel
    # The simulations of consensus and of storage have no clients.
    calls = sum(client.calls for client in getattr(simulation, "everyone", ()))
    return Result(
        scenario, seed, Tally(1, 0, kernel.now_us / 1e6, time.process_time() - before, calls, kernel.seen), ""
    )

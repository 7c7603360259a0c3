# SPDX-License-Identifier: Apache-2.0
"""Long runs on all cores: `python -m tests.faults.sim --minutes 60` (or `--simulations 2000`), then a summary.

The first seed, which is new each time, goes to stderr, and so does the progress once a minute. Each failing simulation
is shrunk and shown with the command that replays it. The exit code is 1 if any failed. Ctrl-C ends the run early and
prints the summary so far.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import sys
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future, ProcessPoolExecutor

from tests.faults.sim.batch import simulations
from tests.faults.sim.runner import DRAWN, PROGRAMS, in_long_run, shrunk
from tests.faults.sim.summary import NOTHING, Tally

FIRST_SEEDS = range(10**9)
"""Where a run may start. There are so many that two runs hardly ever try the same seed."""
SIMULATIONS_PER_TASK = 5
PROGRESS_S = 60.0
"""The interval between progress reports."""
SHRINK_AT_MOST = 10
"""How many failures are shrunk. Beyond that, they most likely have the same cause."""


def _tasks(options: argparse.Namespace) -> Iterator[range]:
    end = time.monotonic() + options.minutes * 60
    first = options.first
    while (time.monotonic() < end) if options.minutes else (first < options.first + options.simulations):
        last = first + SIMULATIONS_PER_TASK
        yield range(first, last if options.minutes else min(last, options.first + options.simulations))
        first = last


def _results(options: argparse.Namespace) -> Iterator[tuple[Tally, list[tuple[int, str]]]]:
    """Yield the results of the tasks, submitting only a few ahead so that the time limit is respected."""
    with ProcessPoolExecutor(options.jobs, initializer=signal.signal, initargs=(signal.SIGINT, signal.SIG_IGN)) as pool:
        pending = deque[Future[tuple[Tally, list[tuple[int, str]]]]]()
        try:
            for task in _tasks(options):
                pending.append(pool.submit(simulations, task, PROGRAMS if options.programs else DRAWN))
                if len(pending) > 2 * options.jobs:
                    yield pending.popleft().result()
            for result in pending:
                yield result.result()
        except KeyboardInterrupt:
            pool.shutdown(cancel_futures=True)


def _error_of(traceback: str) -> str:
    """Return the first line of the error in a traceback, without its notes and replay instructions."""
    _, *lines = traceback.splitlines()
    return next((line[:200] for line in lines if line and not line[0].isspace()), "nothing was said")


def main(argv: list[str] | None = None) -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.sim", description=__doc__)
    parser.add_argument("--minutes", type=float, default=0.0, help="run for this many minutes")
    parser.add_argument("--simulations", type=int, default=100, help="or run this many simulations")
    parser.add_argument("--first", type=int, default=random.choice(FIRST_SEEDS), help="the first seed; new by default")
    parser.add_argument("--programs", action="store_true", help="run only the simulations of user programs")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    options = parser.parse_args(argv)
    print(f"starting from seed {options.first}", file=sys.stderr, flush=True)
    total, failures = NOTHING, []
    told_s = begun_s = time.monotonic()
    for tally, failed in _results(options):
        total = total.plus(tally)
        failures += failed
        for seed, what in failed:
            print(f"seed {seed} failed: {_error_of(what)}", file=sys.stderr, flush=True)
        if time.monotonic() - told_s >= PROGRESS_S:
            told_s = time.monotonic()
            print(
                f"after {(told_s - begun_s) / 60:.0f} minutes: {total.simulations} simulations, {len(failures)} failed",
                file=sys.stderr,
                flush=True,
            )
    chosen = PROGRAMS if options.programs else DRAWN
    for count, (seed, what) in enumerate(failures):
        print(f"seed {seed}: {what}")
        if count < SHRINK_AT_MOST:
            print("the smallest simulation with this failure:", shrunk(seed, in_long_run(seed, chosen)).command(seed))
    # The coverage goals do not apply to the simulations of programs.
    print(*(line for line in total.lines() if not (options.programs and line.endswith("NEVER"))), sep="\n")
    print(f"{len(failures)} failed" if failures else "none failed")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())

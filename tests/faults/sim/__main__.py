# SPDX-License-Identifier: Apache-2.0
"""Long runs of all scenarios on all cores: `python -m tests.faults.sim --minutes 60`, then a summary.

With `--minutes`, each scenario gets its share of the CPU time. With `--simulations` or `--each`, it gets its share of
the simulations, so that the same command with the same `--first` repeats the run. If both a time and a count are given,
the run ends at the first that is reached.

Each scenario takes consecutive seeds. The first seed, which is new each time, goes to stderr, and so does the progress
once a minute. Each failing simulation is shrunk and shown with the command that replays it. The exit code is 1 if any
failed. SIGINT or SIGTERM ends the run early and prints the summary so far.
"""

import argparse
import functools
import os
import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, as_completed, wait

from tests.faults.sim.batch import Result, prepare_worker, simulate
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.runner import Options, fails, shrunk
from tests.faults.sim.scenario_list import SCENARIOS
from tests.faults.sim.summary import NOTHING, Tally, table

MINUTES = 5.0
"""The length of a run that is given neither a time nor a count."""
GUESSED_CPU_S = 2.0
"""What a simulation is assumed to cost until the first of its scenario has ended."""
PROGRESS_S = 60.0
"""The interval between progress reports."""
SHRINK_AT_MOST = 10
"""How many failures are shrunk. Beyond that, they most likely have the same cause."""


def _tasks(options: argparse.Namespace, tallies: Mapping[str, Tally]) -> Iterator[tuple[str, int]]:
    """Yield the scenario and the seed of each simulation. The caller keeps `tallies` up to date."""
    is_counted = bool(options.simulations or options.each)
    minutes = options.minutes or (float("inf") if is_counted else MINUTES)
    end_s = time.monotonic() + minutes * 60
    begun = Counter[str]()

    def used(name: str) -> float:
        tally = tallies[name]
        cpu_s = tally.cpu_s / tally.simulations if tally.simulations else GUESSED_CPU_S
        return begun[name] * (1.0 if is_counted else cpu_s) / SCENARIOS[name].share

    while time.monotonic() < end_s:
        wanted = [name for name in tallies if begun[name] < options.each]
        if is_counted and not wanted and begun.total() >= options.simulations:
            return
        name = min(wanted or tallies, key=used)
        yield name, options.first + begun[name]
        begun[name] += 1


def _results(tasks: Iterator[tuple[str, int]], jobs: int) -> Iterator[Result]:
    """Yield the results of the tasks, taking a task only when a worker is free so that the time limit is respected."""
    with ProcessPoolExecutor(jobs, initializer=prepare_worker) as pool:
        pending = set[Future[Result]]()
        for task in tasks:
            pending.add(pool.submit(simulate, *task))
            if len(pending) == jobs:
                done, pending = wait(pending, return_when=FIRST_COMPLETED)
                yield from (future.result() for future in done)
        yield from (future.result() for future in as_completed(pending))


def _error_of(traceback: str) -> str:
    """Return the first line of the error in a traceback, without its notes and replay instructions."""
    _, *lines = traceback.splitlines()
    return next((line[:200] for line in lines if line and not line[0].isspace()), "nothing was said")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.faults.sim", description=__doc__)
    parser.add_argument("--minutes", type=float, default=0.0, help="run for this many minutes")
    parser.add_argument("--simulations", type=int, default=0, help="run at least this many simulations in all")
    parser.add_argument("--each", type=int, default=0, help="run at least this many of each scenario")
    new_seed = random.choice(NEW_SEEDS)
    parser.add_argument("--first", type=int, default=new_seed, help="the first seed; new by default")
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=SCENARIOS, help="run only these scenarios")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    return parser


def _search(options: argparse.Namespace, tallies: dict[str, Tally], failures: list[Result]) -> None:
    """Run the simulations, and add their results to `tallies` and `failures`."""
    told_s = begun_s = time.monotonic()
    for result in _results(_tasks(options, tallies), options.jobs):
        tallies[result.scenario] = tallies[result.scenario].plus(result.tally)
        if result.failure:
            failures.append(result)
            print(f"{result.scenario} {result.seed} failed: {_error_of(result.failure)}", file=sys.stderr, flush=True)
        if time.monotonic() - told_s >= PROGRESS_S:
            told_s = time.monotonic()
            count = sum(tally.simulations for tally in tallies.values())
            progress = f"after {(told_s - begun_s) / 60:.0f} minutes: {count} simulations, {len(failures)} failed"
            print(progress, file=sys.stderr, flush=True)


def main(argv: list[str] | None = None) -> int:
    """Run the command."""
    options = _parser().parse_args(argv)
    tallies = dict.fromkeys(options.only, NOTHING)
    failures: list[Result] = []
    try:
        print(f"starting from seed {options.first}", file=sys.stderr, flush=True)
        _search(options, tallies, failures)
        for scenario, seed, _, _ in failures[:SHRINK_AT_MOST]:
            if fails(seed, Options(scenario)) is None:
                print(f"{scenario} {seed} has passed in this process, so it depends on more than its seed")
            else:
                print("the smallest simulation with its failure:", shrunk(seed, Options(scenario)).command(seed))
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr, flush=True)
    for result in failures:
        print(f"{result.scenario} {result.seed}: {result.failure}")
    total = functools.reduce(Tally.plus, tallies.values())
    # The coverage goals apply only to all scenarios together.
    has_all = tallies.keys() == SCENARIOS.keys()
    print(*(line for line in total.lines() if has_all or not line.endswith("NEVER")), *table(tallies), sep="\n")
    print(f"{total.failed or 'none'} of {total.simulations} simulations failed")
    return int(bool(failures))


if __name__ == "__main__":
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, signal.default_int_handler)
    sys.exit(main())

# SPDX-License-Identifier: Apache-2.0
"""Runs a deeper search than CI: `python -m tests.replicas.storage.crashes --states 1000000 --seed 7`.

--replay NAME   rebuilds one state and explains it: the operations, what was unsynced, what survived
--mutants       applies each mutant and prints how many states it took to detect
--rot           corrupts directories at rest, as many as --workloads says, instead of crashing
--torn SHARE    the fraction of cuts inside a sector to try (1 is all)
"""

import argparse
import contextlib
import random
import sys
import time
from collections import Counter

from tests.replicas.storage.crashes import corruption, disk_errors
from tests.replicas.storage.crashes.mutants import MUTANTS, hunt
from tests.replicas.storage.crashes.package_copy import load
from tests.replicas.storage.crashes.replay import replay
from tests.replicas.storage.crashes.search import TORN_SHARE, Search


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.replicas.storage.crashes", description=__doc__)
    parser.add_argument("--states", type=int, default=50_000)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--torn", type=float, default=TORN_SHARE)
    parser.add_argument("--replay", metavar="NAME")
    parser.add_argument("--mutants", action="store_true")
    parser.add_argument("--rot", action="store_true")
    parser.add_argument("--failing", action="store_true", help="fail each operation of --workloads runs")
    parser.add_argument("--workloads", type=int, default=3)
    options = parser.parse_args()
    if options.replay:
        print(replay(load("small"), options.replay))
        return 0
    if options.mutants:
        return _mutant()
    if options.rot:
        return _rot(options.seed, options.workloads)
    if options.failing:
        return _failing(options.seed, options.workloads)
    return _crashes(options.states, options.seed, options.torn)


def _crashes(states: int, seed: int, torn: float) -> int:
    began = time.process_time()
    search = Search(load("small"), states, torn)
    failure = None
    with contextlib.suppress(KeyboardInterrupt):  # report the progress when interrupted
        failure = search.run(seed)
    for kind, count in sorted(search.counts.items()):
        print(f"{count:10,}  {kind}")
    print(f"{search.distinct:10,}  distinct states of {search.workloads} runs, opened {search.openings:,} times")
    print(f"{time.process_time() - began:10.1f}  seconds")
    if failure is None:
        return 0
    print(failure)
    print(replay(search.package, failure.name))
    print(f"again: python -m tests.replicas.storage.crashes --replay {failure.name}")
    return 1


def _mutant() -> int:
    missed = 0
    print(f"{'search':8} {'states':>7}  mutant")
    for mutant in MUTANTS:
        caught = hunt(mutant)
        missed += caught is None
        states = f"{caught.states:7,}" if caught is not None else " MISSED"
        print(f"{mutant.by:8} {states}  {mutant.name}", flush=True)
        print(f"{'':18}  {caught.how[:100]}" if caught is not None else "")
    return 1 if missed else 0


def _rot(seed: int, workloads: int) -> int:
    package, told, problems = load("small"), Counter[tuple[str, str]](), list[str]()
    for number in range(workloads):
        workload, files = corruption.synced_directory(package, seed + 100 * number)
        search = corruption.RotSearch(package, files)
        search.all(corruption.sectors(workload, files, random.Random(seed)))
        search.all(corruption.wholes(files))
        search.all(corruption.flips(files))
        told += search.told
        problems += search.problems
    for (what, outcome), count in sorted(told.items()):
        print(f"{count:10,}  {what:12} {outcome}")
    print(f"{sum(told.values()):10,}  damages of {workloads} directories")
    print("\n".join(problems[:10]))
    return 1 if problems else 0


def _failing(seed: int, workloads: int) -> int:
    tried = 0
    for number in range(seed, seed + workloads):
        problems, states = disk_errors.every_failure(load("small"), number)
        tried += states
        if problems:
            print("\n".join(problems))
            return 1
    print(f"{tried:10,}  states after a failing operation, of {workloads} runs")
    return 0


if __name__ == "__main__":
    sys.exit(main())

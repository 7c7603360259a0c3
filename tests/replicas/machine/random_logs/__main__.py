# SPDX-License-Identifier: Apache-2.0
"""Checks many random logs, or shrinks one that fails. The exit code is 1 if any fails.

python -m tests.replicas.machine.random_logs --logs 20000         from a new seed, which it prints
python -m tests.replicas.machine.random_logs --logs 2000 --bugs   with bugs planted in the objects' code
python -m tests.replicas.machine.random_logs --shrink 17          the few entries that make that seed fail
"""

import argparse
import gc
import secrets
import sys
import time
from collections import defaultdict

from tests.replicas.machine.random_logs.checking import failures_of
from tests.replicas.machine.random_logs.drawing import LENGTH, draw
from tests.replicas.machine.random_logs.shrinking import lines_of, shrink

LOGS_PER_COLLECTION = 50
"""The trial of a snapshot freezes and unfreezes all objects, after which no automatic collection frees earlier logs."""


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--logs", type=int, default=1000, help="how many seeds")
    parser.add_argument("--first", type=int, default=secrets.randbelow(10**9), help="the first seed")
    parser.add_argument("--length", type=int, default=LENGTH, help="the entries of each log")
    parser.add_argument("--bugs", action="store_true", help="plant bugs in the objects' code")
    parser.add_argument("--shrink", type=int, metavar="SEED", help="shrink and print each failure of this seed")
    options = parser.parse_args()
    if options.shrink is not None:
        return print_shrunk(options.shrink, options.length, has_bugs=options.bugs)
    return search(range(options.first, options.first + options.logs), options.length, has_bugs=options.bugs)


def search(seeds: range, length: int, *, has_bugs: bool) -> int:
    print(f"seeds {seeds.start} to {seeds.stop - 1}", flush=True)
    found: defaultdict[str, list[int]] = defaultdict(list)
    for seed in seeds:
        for failure in failures_of(draw(seed, length=length, has_bugs=has_bugs)):
            if failure not in found:
                print(f"seed {seed}: {failure}", flush=True)
            found[failure].append(seed)
        if seed % LOGS_PER_COLLECTION == 0:
            gc.collect()
    failed = {seed for some in found.values() for seed in some}
    print(f"{len(failed)} of {len(seeds)} logs failed, in {time.process_time():.0f} s of CPU")
    for failure, some in sorted(found.items()):
        print(f"{len(some):6}  {failure}; seeds {some[:5]}")
    return int(bool(found))


def print_shrunk(seed: int, length: int, *, has_bugs: bool) -> int:
    log = draw(seed, length=length, has_bugs=has_bugs)
    failures = failures_of(log)
    for failure in failures:
        shrunk = shrink(log, failure)
        print(failure, *lines_of(shrunk), failures_of(shrunk)[failure], sep="\n", end="\n\n", flush=True)
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())

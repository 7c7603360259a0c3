# SPDX-License-Identifier: Apache-2.0
"""One side of one row: `python -m benchmarks.features.program TITLE SECONDS`.

For each line of its input, it repeats the operation for about so many seconds, and prints the time of one.
"""

import importlib
import sys
import time
from typing import Final

from benchmarks.features.rows import ROWS, Run

WARM_UP_TURNS: Final = 2
"""The turns before those that count. A process keeps a lock only after many uses."""


def main(title: str, seconds: float) -> None:
    importlib.import_module(f"benchmarks.features.{title.partition(':')[0]}")
    row = ROWS[title]
    run = row.workload(*row.arguments)
    run(1)  # it connects, and starts any workers
    count, end_s = 1, time.perf_counter() + WARM_UP_TURNS * seconds
    while (each_s := _time_each(run, count)) and time.perf_counter() < end_s:
        count = _fitting(seconds / 2, each_s, count)
    print("ready", flush=True)
    for _ in sys.stdin:
        count = _fitting(seconds, each_s, count)
        each_s = _time_each(run, count)
        print(each_s, flush=True)


def _fitting(seconds: float, each_s: float, former_count: int) -> int:
    """Return how many operations fit into the time. The number grows by steps, since a few say little about many."""
    return max(1, min(round(seconds / each_s), 8 * former_count))


def _time_each(run: Run, count: int) -> float:
    began_s = time.perf_counter()
    run(count)
    return (time.perf_counter() - began_s) / count


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))

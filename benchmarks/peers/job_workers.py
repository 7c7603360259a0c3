# SPDX-License-Identifier: Apache-2.0
"""The jobs a second of `dthreading.jobs.serve` on three replicas, beside RQ on one Redis that syncs every write.

Each job has an id and 100 bytes, does nothing, and returns a result that is kept. The jobs are put first, and the time
runs from the start of the first to the start of the last, so it leaves out the start of the workers. The ways take
turns, since a machine's speed drifts.
"""

import argparse
import contextlib
import importlib.metadata
import multiprocessing
import os
import statistics
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

from adapters.dthreading_replicas import Dthreading
from adapters.redis_server import RedisAlways

KEEP_S = 600
TIME_LIMIT_S = 60
PATIENCE_S = 600
PAYLOAD = bytes(100)


class Way(NamedTuple):
    is_rq: bool
    is_isolated: bool
    """Whether a job can be killed: RQ forks for it, and `serve` has a time limit."""


WAYS = {
    "serve": Way(is_rq=False, is_isolated=False),
    "serve, with a time limit": Way(is_rq=False, is_isolated=True),
    "RQ, without its fork": Way(is_rq=True, is_isolated=False),
    "RQ": Way(is_rq=True, is_isolated=True),
}


def job(_payload: bytes) -> float:
    """The clock is the same in all processes of the machine."""
    return time.monotonic()


def open_queue(way: Way, endpoints: Any, name: str) -> Any:
    if way.is_rq:
        import rq

        return rq.Queue(name, connection=RedisAlways.connect(endpoints, "").r)
    from dthreading.queue import Queue

    Dthreading.connect(endpoints, "")
    return Queue(name=name, keep_results=KEEP_S)


def run_worker(way: Way, endpoints: Any, name: str) -> None:
    """Does jobs until the queue is empty."""
    queue = open_queue(way, endpoints, name)
    if way.is_rq:
        import job_workers  # noqa: F401 - or each fork would import the job's module
        import rq

        kind = rq.Worker if way.is_isolated else rq.SimpleWorker
        kind([queue], connection=queue.connection).work(burst=True, logging_level="WARNING")
    else:
        from dthreading.jobs import serve

        serve(queue, job, time_limit=TIME_LIMIT_S if way.is_isolated else None)


def measure(way: Way, endpoints: Any, name: str, count: int, workers: int) -> float:
    """Returns the jobs a second."""
    queue = open_queue(way, endpoints, name)
    if way.is_rq:
        options = {"result_ttl": KEEP_S, "job_timeout": TIME_LIMIT_S}
        put = [queue.enqueue("job_workers.job", PAYLOAD, **options) for _ in range(count)]
    else:
        for number in range(count):
            queue.put(PAYLOAD, id=number)
        queue.shutdown()
    with contextlib.ExitStack() as stack:
        processes = []
        for _ in range(workers):
            processes.append(
                multiprocessing.get_context("spawn").Process(target=run_worker, args=(way, endpoints, name))
            )
            processes[-1].start()
            stack.callback(processes[-1].kill)
        for process in processes:
            process.join(PATIENCE_S)
            assert process.exitcode == 0
    starts = [each.return_value() for each in put] if way.is_rq else [queue.result(each, 0) for each in range(count)]
    return (count - 1) / (max(starts) - min(starts))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--jobs", type=int, default=2000, help="jobs in each turn; a tenth for RQ's fork (default 2000)"
    )
    parser.add_argument("--workers", type=int, default=1, help="worker programs (default 1)")
    parser.add_argument("--turns", type=int, default=5, help="turns of each way (default 5)")
    parser.add_argument("--workdir", help="where the servers keep their data (default: the temporary folder)")
    options = parser.parse_args()
    rates: dict[str, list[float]] = {title: [] for title in WAYS}
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.workdir)))
        ours, redis = Dthreading(folder, {}), RedisAlways(folder, {})
        for system in ours, redis:
            stack.callback(system.stop)
            system.start()
        print(ours.versions() | redis.versions() | {"rq": importlib.metadata.version("rq")})
        for turn in range(options.turns):
            for number, (title, way) in enumerate(WAYS.items()):
                endpoints = (redis if way.is_rq else ours).endpoints()
                count = max(2, options.jobs // (10 if way.is_rq and way.is_isolated else 1))
                rates[title].append(measure(way, endpoints, f"jobs-{turn}-{number}", count, options.workers))
    medians = {title: statistics.median(found) for title, found in rates.items()}
    best_of_rq = max(medians[title] for title, way in WAYS.items() if way.is_rq)
    print(f"{options.workers} workers, medians of {options.turns} turns, load {os.getloadavg()[0]:.1f}\n")
    print("| | jobs a second | range | x RQ's best |\n|---|---|---|---|")
    for title, found in rates.items():
        median = medians[title]
        print(f"| {title} | {median:.0f} | {min(found):.0f} to {max(found):.0f} | {median / best_of_rq:.2f} |")


if __name__ == "__main__":
    main()

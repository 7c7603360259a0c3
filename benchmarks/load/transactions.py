# SPDX-License-Identifier: Apache-2.0
"""Jobs a second of a worker that counts each job and passes on a result: separate calls, a transaction, and Redis."""

import multiprocessing
import os
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import Any, Final

import dthreading
from benchmarks.harness import durable_redis
from benchmarks.harness.core import Options, Section, Table, group
from dthreading import queue

JOB: Final = b"x" * 100
FIRST_COUNT: Final = 20
"""The jobs of the first turn, which only finds out how many a turn takes."""
SEPARATE: Final = "`increment` and `put`"
TOGETHER: Final = "`Transaction`"


def separate_calls(jobs: queue.Queue[bytes], totals: dthreading.Dict[str, int], results: queue.Queue[bytes]) -> None:
    with jobs.task() as job:
        totals.increment("jobs")
        results.put(job)


def transaction(jobs: queue.Queue[bytes], totals: dthreading.Dict[str, int], results: queue.Queue[bytes]) -> None:
    with jobs.task() as job, dthreading.Transaction(finish=jobs) as t:
        t.increment(totals, "jobs")
        t.put(results, job)


def _rate(do_job: Callable[..., None], count: int) -> float:
    jobs: queue.Queue[bytes] = queue.Queue(name="jobs")
    results: queue.Queue[bytes] = queue.Queue(name="results")
    totals: dthreading.Dict[str, int] = dthreading.Dict(name="totals")
    totals.clear()
    results.clear()
    jobs.put_many([JOB] * count)
    began = time.perf_counter()
    for _ in range(count):
        do_job(jobs, totals, results)
    seconds = time.perf_counter() - began
    assert (jobs.unfinished_tasks, totals["jobs"], results.qsize()) == (0, count, count)
    return count / seconds


def _redis_rate(connect: Callable[[], Any], count: int) -> float:
    with connect() as client:
        client.delete("totals", "results")
        client.rpush("jobs", *[JOB] * count)
        began = time.perf_counter()
        for _ in range(count):
            job = client.blmove("jobs", "taken", 0)
            with client.pipeline(transaction=True) as multi:
                multi.hincrby("totals", "jobs").rpush("results", job).lrem("taken", 1, job).execute()
        seconds = time.perf_counter() - began
        assert (client.llen("taken"), int(client.hget("totals", "jobs")), client.llen("results")) == (0, count, count)
    return count / seconds


def run(options: Options) -> Section:
    section = Section("Jobs that count and pass on a result")
    section.notes.append(
        f"One worker, {len(JOB)} bytes a job, three durable replicas. Medians of alternating turns."
        f" Redis syncs each write, and has one copy. Load {os.getloadavg()[0]:.1f}."
    )
    ways = {SEPARATE: partial(_rate, separate_calls), TOGETHER: partial(_rate, transaction)}
    with (
        group(memory=False) as cluster,
        durable_redis.server() as connect,
        ProcessPoolExecutor(
            1, multiprocessing.get_context("fork"), os.environ.update, (cluster.environment(),)
        ) as worker,
    ):
        if connect is None:
            section.notes.append(durable_redis.LEFT_OUT)
        else:
            ways["Redis, `BLMOVE` and `MULTI`"] = partial(_redis_rate, connect)
        rates = {label: [worker.submit(way, FIRST_COUNT).result()] for label, way in ways.items()}
        for _ in range(options.pick(5, 1)):
            for label, way in ways.items():
                count = max(FIRST_COUNT, int(rates[label][-1] * options.span_s(1.0, 0.3)))
                rates[label].append(worker.submit(way, count).result())
    _report(section, {label: statistics.median(found[1:]) for label, found in rates.items()})
    return section


def _report(section: Section, rates: dict[str, float]) -> None:
    rows = [[label, rate, rate / rates[SEPARATE]] for label, rate in rates.items()]
    section.tables.append(Table(["", "jobs/s", "x separate calls"], rows))
    ratio = rates[TOGETHER] / rates[SEPARATE]
    measured, floor = f"{rates[TOGETHER]:.0f}/s", f"separate calls {rates[SEPARATE]:.0f}/s"
    section.goal("a job as a transaction", ratio, "x", measured=measured, floor=floor, at_least=1)

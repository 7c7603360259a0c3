# SPDX-License-Identifier: Apache-2.0
"""Rate limits: the share of a limit that is reached, the cost of a full period, and decisions a second beside Redis."""

import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any, Final

import psutil

from benchmarks.harness.core import Figure, Options, Section, Table, group, pid_of
from tests.addresses import reserved
from tests.cluster import Cluster

CALLS: Final = 100
"""The calls that fit into one period of the shared limiter."""

STRATEGIES: Final = ("fixed-window", "moving-window", "sliding-window-counter")

PROGRAM: Final = """
import json, random, statistics, sys, time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from dthreading.objects import named
from dthreading.objects.ready import RateLimiter

def repeat(call, seconds):
    print("ready", flush=True)
    sys.stdin.readline()
    results, end = [], time.monotonic() + seconds
    while time.monotonic() < end:
        results.append(call())
    return results

def receipts(calls, period, seconds):
    limiter = named("tokens", RateLimiter, calls * 1000, period)
    limiter.retry_after()
    return repeat(partial(limiter.spend, 1000), seconds)

def rate(calls, seconds):
    for call in calls:
        call()
    return len(repeat(lambda: random.choice(calls)(), seconds)) / seconds

def storage_rate(uri, strategy, seconds):
    import limits, dthreading.limits
    limiter = limits.strategies.STRATEGIES[strategy](limits.storage.storage_from_string(uri))
    limit = limits.parse("100000/minute")
    return rate([partial(limiter.hit, limit, strategy, str(user)) for user in range(100)], seconds)

def limiter_rate(seconds):
    return rate([named(f"user {user}", RateLimiter, 100_000, 60).try_spend for user in range(100)], seconds)

def timed(call):
    began = time.perf_counter()
    call()
    return time.perf_counter() - began

def growth(method, sizes):
    calls = [getattr(named(f"{method} {size}", RateLimiter, 10**9, 3600), method) for size in sizes]
    with ThreadPoolExecutor(32) as pool:
        for call, size in zip(calls, sizes):
            list(pool.map(lambda _: call(), range(size)))
    return statistics.median(repeat(lambda: timed(calls[1]) / timed(calls[0]), 0.3))

def visit(users):
    for user in range(users):
        named(f"visitor {user}", RateLimiter, 100, 3600).try_spend()
    repeat(None, 0)

print(json.dumps(eval(sys.argv[1])))
"""


def evaluate(
    cluster: Cluster, expression: str, processes: int = 1, meanwhile: Callable[[], object] = lambda: None
) -> list[Any]:
    """Evaluate an expression of `PROGRAM` in processes that begin together, and return their results."""
    command = [sys.executable, "-c", PROGRAM, expression]
    environment = cluster.client_environment(DTHREADING_NAMESPACE="bench")
    with contextlib.ExitStack() as stack:
        programs: list[Any] = []
        for _ in range(processes):
            program = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            programs.append(stack.enter_context(program))
            stack.callback(program.kill)
        for program in programs:
            assert program.stdout.readline() == b"ready\n"
        for program in programs:
            program.stdin.close()
        meanwhile()
        return [json.loads(program.stdout.read()) for program in programs]


def share(period_s: float, *, kills_leader: bool) -> float:
    """Return the percentage of the limit that eight processes reach. A receipt is the group's time of its grant."""
    with group(memory=False) as cluster:

        def harm() -> None:
            if kills_leader:
                time.sleep(2 * period_s)  # as the third burst begins
                cluster.leader().kill()

        found = evaluate(cluster, f"receipts({CALLS}, {period_s}, {4.5 * period_s})", 8, harm)
    times = sorted(receipt for receipts in found for receipt in receipts)
    pairs = list(zip(times, times[CALLS:], strict=False))
    assert all(earlier + period_s <= later for earlier, later in pairs), "the limit was exceeded"
    return 100 * period_s * len(pairs) / sum(later - earlier for earlier, later in pairs)


@contextlib.contextmanager
def redis() -> Iterator[str | None]:
    """Run a Redis server that writes nothing to disk, and yield its URI; None if it is not installed."""
    # These are one program, which behaves according to the name in its command line.
    program = shutil.which("redis-server") or shutil.which("redis-check-rdb")
    if program is None:
        yield None
        return
    with reserved() as address, tempfile.TemporaryDirectory() as folder:
        host, _, port = address.rpartition(":")
        command = ["redis-server", "--bind", host, "--port", port, "--save", ""]
        with subprocess.Popen(command, executable=program, cwd=folder, stdout=subprocess.PIPE, text=True) as server:
            try:
                assert any("Ready to accept" in line for line in server.stdout or ())
                yield f"redis://{address}"
            finally:
                server.kill()


def decisions(cluster: Cluster, seconds: float) -> Table:
    """Measure each strategy of `limits` on both servers, and a `RateLimiter` for each user."""

    def rate(uri: str | None, strategy: str) -> object:
        if uri is None:
            return "not installed"
        return sum(evaluate(cluster, f"storage_rate({uri!r}, {strategy!r}, {seconds})", 4))

    with redis() as uri:
        rows = [[strategy, rate("dthreading://", strategy), rate(uri, strategy)] for strategy in STRATEGIES]
    rows.append(["try_spend", sum(evaluate(cluster, f"limiter_rate({seconds})", 4)), ""])
    return Table(["decisions a second: 4 processes, 100 users", "one replica on disk", "Redis in memory"], rows)


def kilobytes_per_limiter(cluster: Cluster, count: int) -> float:
    """Return the memory that each further limiter takes in the replica and its workers."""
    replica = psutil.Process(pid_of(cluster.leader()))
    totals = []
    for users in 1, count + 1:
        evaluate(cluster, f"visit({users})")
        totals.append(sum(process.memory_info().rss for process in (replica, *replica.children())))
    return (totals[1] - totals[0]) / count / 1000


def run(options: Options) -> Section:
    section = Section("Rate limits")
    period_s, many = options.pick(5, 1), options.pick(20_000, 5000)
    section.notes.append(f"The shares are of {CALLS} calls in {period_s} s, for eight processes and three replicas.")
    section.figures.append(Figure("share of the limit", share(period_s, kills_leader=False), "%", at_least=98))
    section.add("share of the limit with a killed leader", share(period_s, kills_leader=True), "%")
    with Cluster(1) as cluster:
        section.add("memory of a limiter", kilobytes_per_limiter(cluster, options.pick(5000, 500)), "KB")
        for method in "take", "try_spend":
            (ratio,) = evaluate(cluster, f"growth({method!r}, (1000, {many}))")
            section.add(f"{method} at {many:,} calls in the period, against 1,000", ratio, "x", at_most=1.25)
        section.tables.append(decisions(cluster, options.span_s(3, 0.3)))
    return section

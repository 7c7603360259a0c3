# SPDX-License-Identifier: Apache-2.0
"""A replica's CPU time and memory for 10,000 and 100,000 small queues, which should grow in proportion."""

import subprocess
import sys

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Table, pid_of
from tests.cluster import ROOT

PROGRAM = """
import asyncio, sys
from dthreading.asyncio import Queue

async def fill(numbers):
    for number in numbers:
        await Queue(name=f"mail of user {number}").put(number)

async def main():
    numbers = iter(range(int(sys.argv[1])))
    await asyncio.gather(*(fill(numbers) for _ in range(100)))

asyncio.run(main())
"""


def run(options: Options) -> Section:
    section = Section("Many small queues")
    section.notes.append(
        "100 tasks make named queues with one item each, in a new group of one. The figures are the replica's growth"
        " since its start, with its log. The smaller count ends before the first snapshot is due."
    )
    few = options.pick(10_000, 500)
    costs = {count: _cost(count) for count in (few, 10 * few)}
    rows = [[count, cpu_s, cpu_s / count * 1e6, memory // count] for count, (cpu_s, memory) in costs.items()]
    section.tables.append(Table(["queues", "CPU seconds", "CPU us each", "resident bytes each"], rows))
    for title, small, large in zip(("CPU time", "memory"), *costs.values(), strict=True):
        section.add(f"{title} for ten times as many", large / small, "x")
    return section


def _cost(count: int) -> tuple[float, int]:
    """Return the CPU seconds and the resident bytes that a replica needs for `count` new queues."""
    with Cluster(1) as cluster:
        pid = pid_of(cluster.leader())
        cpu_s, memory = procfs.stat_cpu_s(pid), procfs.rss_bytes(pid)
        environment = cluster.client_environment(DTHREADING_LEASE="300")
        subprocess.run([sys.executable, "-c", PROGRAM, str(count)], env=environment, cwd=ROOT, check=True)
        return procfs.stat_cpu_s(pid) - cpu_s, procfs.rss_bytes(pid) - memory

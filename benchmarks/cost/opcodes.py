# SPDX-License-Identifier: Apache-2.0
"""Bytecodes and Python calls per command on the leader, a follower and the client, and where they are spent.

Unlike timings, counts do not grow on a busy machine. Runs still differ by a few percent, depending on timers and
on how messages happen to be batched.
"""

from __future__ import annotations

import sys
from collections import Counter
from dataclasses import dataclass
from typing import Final

from benchmarks.harness.bytecode_counter import CountedWorker, Counters, Counts
from benchmarks.harness.core import Cluster, Options, Section, Table, followers

THREADS: Final = 16
WARM_UP_PAIRS: Final = 5
WINDOWS: Final = 5
"""How many consecutive windows are counted; the minimum counts for each process.

Other load on the machine only adds bytecodes, by making a timer fire or a caller wait so long that another thread has
to be woken.
"""
FILES: Final = 16
FUNCTIONS: Final = 14

CALM: Final = ("--heartbeat-ms", "1000", "--election-ms", "4000")
"""Counting slows each command down, so heartbeats are made rare enough to be negligible."""

DEMANDS: Final = {
    ("memory", "leader"): 5300,
    ("memory", "follower"): 3100,
    ("memory", "client"): 2200,
    ("durable", "leader"): 5800,
    ("durable", "follower"): 3600,
    ("durable", "client"): 2200,
}
"""The bytecode limits for one command of a sequential client: slightly above the counts on CPython 3.11.

The client ran 1640 on an idle core and 1980 among 25 other processes, because another thread takes over reading during
a long wait. Later versions of CPython need fewer.
"""


@dataclass(frozen=True, slots=True)
class Found:
    """The counts of one process for a number of commands."""

    counts: Counts
    commands: int

    @property
    def steps(self) -> float:
        return self.counts.steps.total() / self.commands

    @property
    def calls(self) -> float:
        return self.counts.calls.total() / self.commands


def run(options: Options) -> Section:
    section = Section("Bytecodes per command")
    version = ".".join(map(str, sys.version_info[:2]))
    section.notes.append(
        f"Bytecodes that CPython {version} runs for one command (the mean of an acquire and a release), and calls of"
        " Python functions, in the leader, one of two followers and the client, all threads. The client makes calls"
        f" in sequence, or from {THREADS} threads that each have their own lock. Counting slows the processes"
        " about thirty times, so more calls may be batched than usual, and a single caller occasionally"
        " waits so long that the service thread takes over reading."
    )
    rows: list[list[object]] = []
    shown: dict[str, Found] = {}
    for mode in ("durable",) if options.quick else ("memory", "durable"):
        for threads in (0, THREADS):
            pairs = options.pick(96, 32) // (threads or 2)
            found = measure(memory=mode == "memory", threads=threads, pairs=pairs)
            for name, one in found.items():
                rows.append([mode, threads or 1, name, one.steps, one.calls])
                if not threads:
                    demand = DEMANDS[mode, name]
                    section.add(f"{name}, {mode}", one.steps, "bytecodes/command", demand, f"{one.calls:.0f} calls")
            if not threads:
                shown = found
            else:
                for name, one in found.items():
                    section.add(f"{name}, {mode}, {threads} threads", one.steps, "bytecodes/command")
    section.tables.append(Table(["", "threads", "process", "bytecodes/command", "calls/command"], rows))
    section.tables.append(by_file(shown))
    section.tables += [by_function(name, found) for name, found in shown.items()]
    return section


def measure(*, memory: bool, threads: int, pairs: int, windows: int = WINDOWS) -> dict[str, Found]:
    """Count `pairs` lock pairs in each of `threads` client threads (0: the main thread), on a new group."""
    cluster = Cluster(3, memory=memory, options=CALM)
    found: list[dict[str, Found]] = []
    with Counters(cluster) as counters, cluster, CountedWorker(cluster) as client:
        leader = cluster.leader()
        nodes = {"leader": leader, "follower": followers(cluster, leader)[0]}
        client.ask("locks", *(f"own {number}" for number in range(threads or 1)))
        client.counted(threads, WARM_UP_PAIRS)
        commands = 2 * pairs * (threads or 1)
        for _ in range(windows):
            before = {name: counters.of(node) for name, node in nodes.items()}
            in_client = client.counted(threads, pairs)
            counts = {name: counters.of(node).since(before[name]) for name, node in nodes.items()}
            counts["client"] = in_client
            found.append({name: Found(each, commands) for name, each in counts.items()})
    return {name: min((window[name] for window in found), key=lambda one: one.steps) for name in found[0]}


def by_file(found: dict[str, Found]) -> Table:
    """Tabulate the bytecodes per command of the files that run the most."""
    files = {name: one.counts.files() for name, one in found.items()}
    total: Counter[str] = Counter()
    for counts in files.values():
        total += counts
    rows = [
        [file, *(counts[file] / found[name].commands for name, counts in files.items())]
        for file, _ in total.most_common(FILES)
    ]
    return Table(["file", *found], rows, "By file: bytecodes/command, one client, durable")


def by_function(name: str, found: Found) -> Table:
    """Tabulate the functions that run the most bytecodes, not counting their callees."""
    rows = [
        [function, steps / found.commands, f"{found.counts.calls[function] / found.commands:.2f}"]
        for function, steps in found.counts.steps.most_common(FUNCTIONS)
    ]
    return Table([f"function, {name}", "bytecodes/command", "calls/command"], rows)

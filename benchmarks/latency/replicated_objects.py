# SPDX-License-Identifier: Apache-2.0
"""Method calls on a replicated class, interleaved with the previous release; and the cost of object size."""

from __future__ import annotations

import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from benchmarks.harness.core import Options, Section, Table
from tests.cluster import ROOT, Cluster
from tests.system.released import revisions

PROGRAM: Final = """
import statistics, sys, threading, time
from dthreading.objects import named, reads, replicated

@replicated
class Work:
    def __init__(self):
        self.count, self.table, self.row = 0, {}, []
    def add(self):
        self.count += 1
    @reads
    def value(self):
        return self.count
    def compute(self):
        self.count += sum(number * number % 7 for number in range(10_000))
    def fill(self, start):
        self.table.update({f"key {number}": [number] for number in range(start, start + 1000)})
    def change(self):
        self.table["key 7"][0] += 1
    def extend(self):
        self.row += range(1000)

def lone(call, count=100):
    times = []
    for _ in range(count):
        start = time.perf_counter()
        call()
        times.append(time.perf_counter() - start)
    return statistics.median(times)

def crowd(count=50):
    threads = [threading.Thread(target=lone, args=(work.add, count)) for _ in range(16)]
    return lone(lambda: [[one.start() for one in threads], [one.join() for one in threads]], 1) / count / 16

def large(kind, thousands):
    one = named(f"{kind} {thousands}", Work)
    for number in range(thousands):
        one.fill(number * 1000) if kind == "dict" else one.extend()
    return lone(one.change if kind == "dict" else one.add)

if __name__ == "__main__":
    work = named("work", Work)
    for line in sys.stdin:
        print(eval(line), flush=True)
"""

CALLS: Final = {
    "a single call": "lone(work.add)",
    "a read": "lone(work.value)",
    "a call among 16 threads": "crowd()",
    "a method that computes": "lone(work.compute, 10)",
}
RESTART: Final = "a restart after 5,000 calls"

RATIO_MAX: Final = 1.15
"""How much longer than in the previous release a call may take."""


class Side:
    """A group and a client program, both running the code of one tree."""

    def __init__(self, cluster: Cluster, program: subprocess.Popen[str]) -> None:
        self.cluster, self.program = cluster, program

    def seconds(self, expression: str) -> float:
        """Evaluate a timing expression in the program."""
        assert self.program.stdout is not None
        print(expression, file=self.program.stdin, flush=True)
        return float(self.program.stdout.readline())

    def restart(self) -> float:
        """Return the time from a restart of all replicas to the first answer."""
        self.cluster.kill()
        start = time.perf_counter()
        for node in self.cluster.nodes:
            node.start(wait=False)
        self.seconds("lone(work.add, 1)")
        return time.perf_counter() - start


@contextlib.contextmanager
def side(tree: Path, file: Path, size: int, *, memory: bool) -> Iterator[Side]:
    cluster = Cluster(size, memory=memory)
    cluster.terms.environment |= revisions.environment(tree)
    with cluster:
        environment = cluster.client_environment(DTHREADING_NAMESPACE="bench", **revisions.environment(tree))
        adding = [*revisions.command(tree, "dthreading"), "objects", "add", f"{file}:Work"]
        subprocess.run(adding, env=environment, check=True, capture_output=True)
        pipe = subprocess.PIPE
        with subprocess.Popen([sys.executable, file], env=environment, stdin=pipe, stdout=pipe, text=True) as program:
            made = Side(cluster, program)
            made.seconds("lone(work.add)")
            yield made


def alternately(sides: list[Side], measure: Callable[[Side], float], rounds: int) -> list[float]:
    """Measure both sides alternately. Return their medians in microseconds, and the median ratio."""
    found = []
    for number in range(rounds):
        one = {at: measure(sides[at]) * 1e6 for at in ((0, 1), (1, 0))[number % 2]}
        found.append((one[0], one[1], one[1] / one[0]))
    return [statistics.median(column) for column in zip(*found, strict=True)]


def run(options: Options) -> Section:
    section, rounds = Section("Calls of replicated classes"), options.pick(10, 2)
    section.notes.append(f"Medians of {rounds} rounds, interleaved with a group running {revisions.PREVIOUS[:7]}.")
    rows: list[list[object]] = []
    with tempfile.TemporaryDirectory(prefix="dthreading-objects-") as folder:
        file = Path(folder, "work.py")
        file.write_text(PROGRAM, encoding="utf-8")
        trees = revisions.unpack(revisions.PREVIOUS, Path(folder)), ROOT
        for where, size, memory in ("one on disk", 1, False), ("three on disk", 3, False), ("three in memory", 3, True):
            with contextlib.ExitStack() as stack:
                sides = [stack.enter_context(side(tree, file, size, memory=memory)) for tree in trees]
                for what, expression in CALLS.items():
                    found = alternately(sides, lambda one, expression=expression: one.seconds(expression), rounds)
                    rows.append([what, where, *found])
                    section.add(f"{what}, {where}", found[2], "x", RATIO_MAX)
        with side(trees[0], file, 1, memory=False) as before, side(ROOT, file, 1, memory=False) as now:
            for one in before, now:
                one.seconds("lone(work.add, 5000)")
            rows.append([RESTART, "one on disk", *alternately([before, now], Side.restart, rounds)])
            sizes = [
                [kind, *(now.seconds(f"large({kind!r}, {count})") * 1e6 for count in (1, 10, 100))]
                for kind in ("dict", "list")
            ]
    section.tables.append(Table(["", "replicas", "before, us", "now, us", "ratio"], rows))
    section.tables.append(Table(["a single call, us", "1,000 entries", "10,000", "100,000"], sizes))
    return section

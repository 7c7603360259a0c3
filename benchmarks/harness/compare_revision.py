# SPDX-License-Identifier: Apache-2.0
"""Compares the working tree with another revision: one group of each, measured alternately in one run.

The other revision is unpacked into a temporary folder and supplies the replicas, clients and command line. The
workload script comes from this tree. This works for any released revision and any later one.
"""

import contextlib
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from benchmarks.harness.client_pool import Fleet, Found, Tasks, spread
from benchmarks.harness.core import Options, Section, Table, percentile
from benchmarks.load import containers, throughput
from tests.cluster import READY_S, ROOT, Cluster, Node
from tests.system.released import revisions

BASE, NOW = 0, 1


def pair(fleet: Fleet, clients: int) -> Tasks:
    name = fleet.name("timed")
    return spread(clients, "Pairs", lambda number: {"name": f"{name} {number}", "times": True})


def known_pair(fleet: Fleet, _clients: int) -> Tasks:
    """Of a lock that another process knows, so that each goes to the group."""
    name = fleet.name("known")
    return [[("Pairs", {"name": name, "times": True})], [("Bystander", {"name": name})]]


def signals(fleet: Fleet, clients: int) -> Tasks:
    name = fleet.name("signals")
    return spread(clients, "Signals", lambda number: {"name": f"{name} {number}"})


def tasks(fleet: Fleet, each: int) -> Tasks:
    name = fleet.name("tasks")
    consumer = ("Consumer", {"name": name, "reports": True})
    return [[("Producer", {"name": name})] for _ in range(each)] + [[consumer] for _ in range(each)]


def batches(fleet: Fleet, size: int) -> Tasks:
    return [[("Batches", {"name": fleet.name("batches"), "size": size})]]


CELLS: dict[str, tuple[Callable[[Fleet, int], Tasks], int]] = {
    "pair": (pair, 1),
    "known-pair": (known_pair, 1),
    "turns-2": (throughput.ping_pong, 2),
    "pairs-16": (pair, 16),
    "pairs-64": (pair, 64),
    "hand-offs-8": (throughput.shared, 8),
    "signal": (signals, 1),
    "signals-16": (signals, 16),
    "queue-4x4": (throughput.queue, 4),
    "tasks-1x1": (tasks, 1),
    "tasks-4x4": (tasks, 4),
    "batches-100": (batches, 100),
    "batches-1000": (batches, 1000),
    "writes-16": (lambda fleet, _: containers.counting(fleet, "write"), 16),
    "changes-16": (lambda fleet, _: containers.counting(fleet, "change"), 16),
}
"""By name, with the number of clients or the size of a batch."""

DURABLE, ONE = "Durable", "Durable, a group of one"
GROUPS: Final = {"Memory": (3, True), DURABLE: (3, False), ONE: (1, False)}
"""(replicas, whether in memory). In a group of one, only `known-pair` is measured."""

TARGETS: Final = {"a second": {"at_least": 0.95}, "p50 us": {"at_most": 1.05}}
"""By figure, the limit of its ratio to the other revision: at most 5 % worse."""


def run(revision: str, names: list[str], options: Options) -> int:
    """Measure these cells, or all, and print; the exit status."""
    with tempfile.TemporaryDirectory(prefix="dthreading-base-") as folder:
        try:
            tree = revisions.unpack(revision, Path(folder))
        except revisions.NoSuchRevisionError as error:
            raise SystemExit(f"{revision}: {error}") from None
        section = compare(revision, tree, names or list(CELLS), options)
    print(section.markdown())
    return 0


@contextlib.contextmanager
def _group(tree: Path, size: int, memory: bool) -> Iterator[Fleet]:
    """A group of the code in `tree`, and its clients."""
    cluster = Cluster(size, memory=memory)
    cluster.terms.environment |= revisions.environment(tree)
    with cluster, Fleet(cluster, _leader(cluster, tree)) as fleet:
        yield fleet


def _leader(cluster: Cluster, tree: Path) -> Node:
    """By that revision's own command line: what a replica says to an operator may have been other words then."""
    deadline = time.monotonic() + READY_S
    while time.monotonic() < deadline:
        command = [*revisions.command(tree, "dthreading"), "status", "--json"]
        environment = cluster.client_environment()
        result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        for node in cluster.nodes:
            if result.returncode == 0 and _leads(result.stdout, node.address):
                return node
    raise TimeoutError(f"no leader after {READY_S} s: {result.stdout} {result.stderr}")


def _leads(answer: str, address: str) -> bool:
    replicas = json.loads(answer)
    replicas = replicas.get("replicas", replicas) if isinstance(replicas, dict) else replicas
    return any(each.get("address") == address and each.get("role") == "leader" for each in replicas)


def compare(revision: str, tree: Path, names: list[str], options: Options) -> Section:
    """Both sides in each mode, cell by cell, ABBA."""
    command = ["git", "rev-parse", "--short", revision]
    commit = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.strip()
    rounds = options.pick(8, 2)
    seconds = options.span_s(1.0, 0.3)
    section = Section(f"This working tree against {revision} ({commit})")
    section.notes.append(
        f"Groups of both stand side by side and are measured in turns (ABBA), {rounds} rounds of {seconds:g} s each."
        " A ratio is this tree's to the other's, the median over the rounds, with the least and the greatest. Unpinned."
        f" Load {os.getloadavg()[0]:.1f}."
    )
    for group in (DURABLE, ONE) if options.quick else GROUPS:
        wanted = [what for what in names if group != ONE or what == "known-pair"]
        if not wanted:
            continue
        rows = []
        with contextlib.ExitStack() as stack:
            sides = [stack.enter_context(_group(each, *GROUPS[group])) for each in (tree, ROOT)]
            for what in wanted:
                tasks, count = CELLS[what]
                rows += _rows(what, _turns(sides, tasks, count, rounds, seconds))
        for cell, figure, base, now, ratio, *_ in rows:
            if demand := TARGETS.get(str(figure)):
                title, measured = f"{group.lower()}, {cell}: {figure}", f"{now:.4g} against {base:.4g}"
                section.goal(title, float(str(ratio)), "x", measured=measured, floor=f"those of {commit}", **demand)
        section.tables.append(Table(["", "figure", revision, "now", "ratio", "least", "greatest"], rows, group))
    return section


def _turns(
    sides: list[Fleet], tasks: Callable[[Fleet, int], Tasks], count: int, rounds: int, seconds: float
) -> list[tuple[Found, Found]]:
    found = []
    for number in range(rounds):
        order = (BASE, NOW) if number % 2 else (NOW, BASE)
        one = {side: sides[side].run(tasks(sides[side], count), seconds, warm_s=0.2) for side in order}
        found.append((one[BASE], one[NOW]))
    return found


def _rows(what: str, found: list[tuple[Found, Found]]) -> list[list[object]]:
    figures: dict[str, Callable[[Found], float]] = {
        "a second": lambda each: each.rate,
        "replicas' CPU us": lambda each: each.cpu_us("leader", "followers"),
        "leader's CPU us": lambda each: each.cpu_us("leader"),
        "clients' CPU us": lambda each: each.cpu_us("clients"),
    }
    if all(each.times for both in found for each in both):
        figures = {
            "p50 us": lambda each: percentile(each.times, 0.5) * 1e6,
            "p99 us": lambda each: percentile(each.times, 0.99) * 1e6,
            **figures,
        }
    rows: list[list[object]] = []
    for name, value in figures.items():
        base, now = ([value(both[side]) for both in found] for side in (BASE, NOW))
        ratios = sorted(b / max(a, 1e-9) for a, b in zip(base, now, strict=True))
        spread = [statistics.median(ratios), ratios[0], ratios[-1]]
        rows.append([what, name, statistics.median(base), statistics.median(now), *(f"{each:.2f}" for each in spread)])
    return rows

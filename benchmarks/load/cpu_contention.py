# SPDX-License-Identifier: Apache-2.0
"""A group competing with CPU-bound processes: the slowdown, and whether the leader changes.

The CPU hogs have the replicas' priority, so a replica waits out whole time slices and a heartbeat may be several
slices late. That must not cause an election. Like each replica, each hog has its own session (setsid): with
sched_autogroup_enabled, Linux divides the CPU between sessions first, so a hog in the client's session would slow
only the client. In that mode nice has no effect between sessions either.
"""

import contextlib
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Self

from benchmarks.harness.core import Cluster, Options, Section, Table, group, percentile
from benchmarks.harness.worker import Worker

BUSY_PROCESSES = 2
SHARE_MIN = 0.5
"""The minimum rate, as a fraction of the rate without contention."""
GAP_S_MAX = 2.0
LOOP_S = 3.0
"""Longer than the allowed gap. A worse gap is still measured in full, since the loop finishes its last pair."""
ROUND_S = 1.0
MINUTES = 1.0

BUSY_LOOP = """
print("busy", flush=True)
while True:
    pass
"""


class BusyProcesses:
    """CPU-bound processes, initially stopped."""

    def __init__(self, count: int) -> None:
        self.processes = [
            subprocess.Popen(
                [sys.executable, "-c", BUSY_LOOP],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                start_new_session=True,
            )
            for _ in range(count)
        ]

    def __enter__(self) -> Self:
        for process in self.processes:
            assert process.stdout is not None
            process.stdout.readline()
            process.send_signal(signal.SIGSTOP)
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes:
            process.kill()
            process.communicate()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        for process in self.processes:
            process.send_signal(signal.SIGCONT)
        try:
            yield
        finally:
            for process in self.processes:
                process.send_signal(signal.SIGSTOP)


def run(options: Options) -> Section:
    minutes = options.minutes or (4 / 60 if options.quick else MINUTES)
    rounds = options.pick(8, 2)
    section = Section(f"Contention with {BUSY_PROCESSES} CPU-bound processes")
    section.notes.append(
        f"A durable group of three and one client, which makes pairs continuously; {BUSY_PROCESSES} CPU-bound processes"
        " at the same priority. These are alternately stopped and run for a second, and then run for a total of"
        f" {minutes:.3g} minutes; then the leader is killed, with and without contention. An unnecessary election is"
        " a ballot higher than any that the replicas reported at the start."
    )
    with group(memory=False) as cluster, Worker(cluster) as worker, BusyProcesses(BUSY_PROCESSES) as busy_processes:
        worker.ask("locks", "one")
        worker.ask("pairs", 50)
        ballot = highest_ballot(cluster)
        alone, beside, watched_s, longest_s = _alternately(worker, busy_processes, rounds)
        elections_in_turns = highest_ballot(cluster) - ballot
        with busy_processes.running():
            found = worker.ask("lasting", max(1.0, minutes * 60 - watched_s))
            watched_s += found["seconds"]
        elections = highest_ballot(cluster) - ballot
        gaps = {}
        for name, beside_them in (("no contention", False), ("under contention", True)):
            gaps[name] = [
                _gap(cluster, worker, busy_processes if beside_them else None) for _ in range(options.pick(2, 1))
            ]
    usual, slowed = (percentile(rates, 0.5) for rates in (alone, beside))
    section.goal(
        "pairs/s of one client with two CPU-bound processes",
        slowed / usual,
        "x",
        measured=f"{slowed:.0f}",
        floor=f"without them {usual:.0f}",
        at_least=SHARE_MIN,
    )
    section.add(
        "unnecessary elections", elections, "", 0, f"in {watched_s:.0f} s; {elections_in_turns} while alternating"
    )
    longest_s = max(longest_s, found["longest"])
    section.add("longest pair, contended", longest_s * 1e3, "ms", note=f"{found['pairs']} pairs in the last phase")
    for name, seconds in gaps.items():
        section.add(f"leader killed, {name}: longest gap", max(seconds), "s", GAP_S_MAX, f"of {len(seconds)} runs")
    rows = [[i, *rates] for i, rates in enumerate(zip(alone, beside, strict=True), 1)]
    section.tables.append(Table(["round", "pairs/s alone", "pairs/s under contention"], rows))
    return section


def _alternately(
    worker: Worker, busy_processes: BusyProcesses, rounds: int
) -> tuple[list[float], list[float], float, float]:
    """Measure alternately. Return the rates without and with contention, its duration, and the longest pair in it."""
    rates: tuple[list[float], list[float]] = ([], [])
    seconds = longest = 0.0
    for number in range(rounds):
        for index in (0, 1) if number % 2 else (1, 0):
            with busy_processes.running() if index else contextlib.nullcontext():
                found = worker.ask("lasting", ROUND_S)
            rates[index].append(found["pairs"] / found["seconds"])
            if index:
                seconds += found["seconds"]
                longest = max(longest, found["longest"])
    return *rates, seconds, longest


def highest_ballot(cluster: Cluster) -> int:
    """Return the round of the highest ballot that any replica knows, which grows with each election attempt."""
    return max(int(node.ask("status", timeout_s=30.0)["ballot"][0]) for node in cluster.nodes if node.running)


def _gap(cluster: Cluster, worker: Worker, busy_processes: BusyProcesses | None) -> float:
    """Kill the leader, and return the longest stall of a client's loop."""
    leader = cluster.leader()
    with busy_processes.running() if busy_processes else contextlib.nullcontext():
        worker.start("lasting", LOOP_S)
        time.sleep(LOOP_S / 6)  # kill it while the loop runs
        leader.kill()
        longest: float = worker.answer()["longest"]
    leader.start()
    cluster.until(lambda: leader.ask("status")["applied"] >= cluster.leader().ask("status")["applied"] - 100)
    return longest

# SPDX-License-Identifier: Apache-2.0
"""How long a client stalls when the leader is killed or stopped gracefully."""

import signal
import statistics
import time

from benchmarks.harness.core import Options, Section, Table, group
from benchmarks.harness.worker import Worker
from tests.cluster import Cluster

GAP_S_MAX = 2.0
GAP_S_MEDIAN_MAX = 0.9
BEFORE_S = 0.5
LOOP_S = 3.0
"""Longer than the allowed gap. A worse gap is still measured in full, since the loop finishes its last pair."""


def run(options: Options) -> Section:
    section = Section("Failover")
    section.notes.append(
        "One client acquires and releases a lock in a loop, on a durable group of three; the leader gets the signal"
        " during the loop, and is restarted for the next run. A gap is the time between the ends of two pairs. The"
        " last row is a run without a signal."
    )
    runs = options.pick(5, 1)
    rows = []
    with group(memory=False) as cluster, Worker(cluster) as worker:
        worker.ask("locks", "one")
        calm_s = worker.ask("lasting", LOOP_S / 2)["longest"]
        for name, number in (("SIGKILL", signal.SIGKILL), ("SIGTERM", signal.SIGTERM)):
            gaps = [_gap(cluster, worker, number) for _ in range(runs)]
            what = "longest gap after " + name
            median_s = statistics.median(gaps)
            section.add(what, max(gaps), "s", GAP_S_MAX, f"median {median_s:.3f} s of {runs} runs")
            if number == signal.SIGKILL:
                section.goal(
                    "failover gap of one client in a loop, median",
                    median_s,
                    "s",
                    measured=f"{median_s:.3f} s",
                    floor="none: absolute",
                    at_most=GAP_S_MEDIAN_MAX,
                )
            rows.append([name, runs, min(gaps), statistics.median(gaps), max(gaps)])
        rows.append(["undisturbed", 1, calm_s, calm_s, calm_s])
    section.tables.append(Table(["", "runs", "min, s", "median, s", "max, s"], rows))
    return section


def _gap(cluster: Cluster, worker: Worker, number: int) -> float:
    leader = cluster.leader()
    worker.start("lasting", LOOP_S)
    time.sleep(BEFORE_S)
    leader.signal(number)
    leader.wait()
    longest: float = worker.answer()["longest"]
    leader.start()
    cluster.until(lambda: leader.ask("status")["applied"] >= cluster.leader().ask("status")["applied"] - 100)
    return longest

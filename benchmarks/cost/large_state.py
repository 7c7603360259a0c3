# SPDX-License-Identifier: Apache-2.0
"""The CPU time and memory with which a replica starts from a snapshot of a large state."""

import subprocess
import sys

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Table, pid_of
from replicas.daemon.capacity import MB
from tests.cluster import ROOT

ITEMS = """
jobs = queue.Queue(name="jobs")
for _ in range(COUNT // 10_000):
    jobs.put_many([bytes(100)] * 10_000)
"""

ENTRIES = """
data = Dict(name="data")
for start in range(0, COUNT, 10_000):
    data.update(dict.fromkeys(range(start, start + 10_000), bytes(100)))
"""

QUEUES = """
with ThreadPoolExecutor(32) as pool:
    list(pool.map(lambda n: queue.Queue(name=f"jobs-{n}").put(bytes(100)), range(COUNT)))
"""

IMPORTS = "from concurrent.futures import ThreadPoolExecutor; from dthreading import Dict, queue"

STATES = (
    ("items in a queue", ITEMS, 0),
    ("items in a queue", ITEMS, 1_000_000),
    ("entries in a Dict", ENTRIES, 500_000),
    ("queues with one item", QUEUES, 10_000),
)
"""The title, the program that makes the state, and its count."""

PATIENCE_S = 600.0


def run(options: Options) -> Section:
    section = Section("Starting with a large state")
    section.notes.append(
        "A group of one writes a snapshot, and is restarted. Items and values have 100 bytes. The figures are taken"
        " when it has applied its log."
    )
    rows = []
    for title, program, usual in STATES:
        count = options.pick(usual, usual // 10)
        with Cluster(1) as cluster:
            command = [sys.executable, "-c", f"{IMPORTS}; COUNT = {count}{program}"]
            subprocess.run(command, env=cluster.client_environment(DTHREADING_LEASE="300"), cwd=ROOT, check=True)
            pid = _restart(cluster)
            rows.append([count, title, procfs.stat_cpu_s(pid), procfs.rss_bytes(pid) // MB])
    section.tables.append(Table(["count", "state", "CPU seconds", "resident MiB"], rows))
    return section


def _restart(cluster: Cluster) -> int:
    """Restart the replica from a new snapshot, and return its pid once it has the whole state."""
    node = cluster.leader()
    slot = node.ask("backup.begin")
    cluster.until(lambda: node.ask("status")["snapshot"] >= slot, PATIENCE_S)
    node.stop()
    node.start(wait=False)
    cluster.until(lambda: node.ask("status", timeout_s=PATIENCE_S)["applied"] >= slot, PATIENCE_S)
    return pid_of(node)

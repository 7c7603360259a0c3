# SPDX-License-Identifier: Apache-2.0
"""Heavy clients, each beside an idle holder of a lock: no lock may be lost, and no replica may end or lose the lead."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Table, pid_of
from benchmarks.harness.worker import Worker
from benchmarks.load.cpu_contention import highest_ballot
from dthreading.testing.groups.replicas import Loopback, Site

SETTLE_S = 5
"""Time for the replicas to finish their own snapshots, before their disks are filled."""


class Load(NamedTuple):
    """A workload of `heavy_clients`, with its full size."""

    title: str
    workload: str
    size: int
    total_mb_max: int = 0
    fills_disks: bool = False


LOADS = (
    Load("{:,} concurrent reads of 1 MB", "reads", 1200),
    Load("{:,} concurrent puts of 1 MB", "puts", 500),
    Load("{:,} such puts, far beyond `--total-mb-max`", "puts", 500, total_mb_max=40),
    Load("{:,} concurrent puts of 1 MB over a slow link", "uploads", 200),
    Load("{:,} such puts at a full queue", "uploads_to_full_queue", 160),
    Load("a backlog of {:,} MB, far beyond `--total-mb-max`", "backlog", 4000, total_mb_max=420),
    Load("a backup of {:,} MB on nearly full disks", "backlog", 60, fills_disks=True),
    Load("deadlock probes of a process with {:,} timers", "probes", 100_000),
    Load("a burst of {:,} waits", "burst", 50_000),
    Load("a change with {:,} watchers", "watchers", 1000),
)


class Result(NamedTuple):
    """A row of the table."""

    load: str
    outcome: str
    lost_locks: int
    elections: int
    ended_replicas: int
    peak_mb: float


class Holder(Worker):
    """A process of `heavy_clients`, once it has its lock."""

    def __init__(self, cluster: Cluster, workload: str, size: int = 0) -> None:
        self.command = ("benchmarks.harness.heavy_clients", workload, str(size))
        super().__init__(cluster)
        self.answer()


class SmallDisk(Loopback):
    """A site whose replica has its data on a file system that only it sees. This needs user namespaces."""

    def start(self, keeper: Any, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        folder = command[command.index("--data-dir") + 1]
        mount = 'mkdir -p "$0" && mount -t tmpfs -o size=400m,mode=700 tmpfs "$0" && exec "$@"'
        unshare = ["unshare", "--map-root-user", "--mount", "sh", "-c", mount, folder]
        return super().start(keeper, [*unshare, *command], **options)


class SmallDiskCluster(Cluster):
    """A group whose disks can be filled."""

    def _make_site(self, name: str) -> Site:
        return SmallDisk(name)


def run(options: Options) -> Section:
    section = Section("Pressure")
    section.notes.append("Each load has a new durable group of three, and the default lease. Both clients hold a lock.")
    results = [measure(load, divisor=options.pick(1, 10)) for load in LOADS]
    section.add("lost locks", sum(result.lost_locks for result in results), "", at_most=0)
    section.add("elections", sum(result.elections for result in results), "", at_most=0)
    section.add("replicas that ended", sum(result.ended_replicas for result in results), "", at_most=0)
    heads = ["load", "outcome", "lost locks", "elections", "replicas that ended", "the leader's peak memory, MB"]
    section.tables.append(Table(heads, [list(result) for result in results]))
    return section


def measure(load: Load, divisor: int) -> Result:
    size = load.size // divisor
    limit = ["--total-mb-max", str(load.total_mb_max // divisor)] if load.total_mb_max else []
    make_cluster = SmallDiskCluster if load.fills_disks else Cluster
    with make_cluster(3, options=limit) as cluster, Holder(cluster, "idle") as idle:
        leader, ballot = cluster.leader(), highest_ballot(cluster)
        with Holder(cluster, load.workload, size) as heavy:
            report = heavy.answer()
        outcome = _back_up(cluster, free_bytes=size * 2**20 * 2 // 3) if load.fills_disks else report["outcome"]
        return Result(
            load.title.format(size),
            outcome,
            lost_locks=report["lost_locks"] + idle.ask("release")["lost_locks"],
            elections=highest_ballot(cluster) - ballot,
            ended_replicas=sum(not node.running for node in cluster.nodes),
            peak_mb=procfs.peak_rss_bytes(pid_of(leader)) / 1e6 if leader.running else float("nan"),
        )


def _back_up(cluster: Cluster, free_bytes: int) -> str:
    """Fill each disk except for `free_bytes`, and run `dthreading backup`."""
    time.sleep(SETTLE_S)
    for node in cluster.nodes:
        disk = Path(f"/proc/{pid_of(node)}/root{node.data}")
        with (disk / "filler").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - free_bytes)
    command = [sys.executable, "-m", "dthreading.commands", "backup", str(cluster.directory / "backup")]
    result = subprocess.run(command, env=cluster.client_environment(), capture_output=True, check=False)
    return "refused" if result.returncode else "done"

# SPDX-License-Identifier: Apache-2.0
"""A submitter's memory during a map over a million items, and what idle workers cost the replicas."""

from __future__ import annotations

import time

from benchmarks.harness import submitter
from benchmarks.harness.core import Cluster, Options, Section, group, replicas_cpu_s

MEMORY_MB_MAX = 200
IDLE_PROCESSES = 4
SETTLE_S = 3
IDLE_CLIENT = "import dthreading; dthreading.Event(name='never').wait()"


def run(options: Options) -> Section:
    section = Section("The executor's memory, and its cost when idle")
    with group(memory=False) as cluster:
        environment = cluster.client_environment()
        idlers = {
            "clients": submitter.running(IDLE_PROCESSES, ["-c", IDLE_CLIENT], environment),
            "workers": submitter.worker_commands(IDLE_PROCESSES, environment),
        }
        for kind, processes in idlers.items():
            with processes:
                percent = _idle_percent(cluster, options.pick(10, 4))
            section.add(f"CPU of three replicas with {IDLE_PROCESSES} idle {kind}", percent, "% of a core")
        with (
            submitter.worker_commands(submitter.WORKERS, environment),
            submitter.started(submitter.NAMED, environment) as measure,
        ):
            for calls in (2 * submitter.BUFFER, options.pick(1_000_000, 100_000)):
                what = f"the submitter's peak memory, {calls:,} calls with buffersize={submitter.BUFFER}"
                section.add(what, measure("peak_mb", calls), "MB", MEMORY_MB_MAX)
    return section


def _idle_percent(cluster: Cluster, seconds: float) -> float:
    leader = cluster.leader()
    cluster.until(lambda: sum(row["waiting"] for row in leader.ask("locks", "")) == IDLE_PROCESSES)
    time.sleep(SETTLE_S)
    before = replicas_cpu_s(cluster)
    time.sleep(seconds)
    return 100 * (replicas_cpu_s(cluster) - before) / seconds

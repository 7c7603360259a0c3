# SPDX-License-Identifier: Apache-2.0
"""Throughput of raw commands and their cost to the replicas, by number of connections.

The clients are sessions in this process, each with its own connection and one command in flight, which excludes
the overhead of client threads and interpreters.
"""

import os
import time

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Table, followers, group, percentile, pid_of
from benchmarks.harness.session_pool import SessionPool, Stream, lock, pump

CONNECTIONS = (1, 16, 64)
LEADER_US_MAX = 20.0


def run(options: Options) -> Section:
    section = Section("Raw commands")
    section.notes.append(
        "Lock pairs, counted as two commands, from sessions that each have a connection and one command in flight. CPU"
        f" and wake-ups are per command; the follower is one of the two. Medians. Load {os.getloadavg()[0]:.1f}."
    )
    rows = []
    for mode in ("durable",) if options.quick else ("memory", "durable"):
        with group(memory=mode == "memory") as cluster:
            for connections in CONNECTIONS:
                with SessionPool(cluster) as pool:
                    members = pool.open(connections)
                    streams = [Stream(member, lock(f"raw {i}")) for i, member in enumerate(members)]
                    found = _measure(cluster, pool, streams, options)
                rows.append([mode, connections, *found])
                if mode == "durable" and connections == max(CONNECTIONS):
                    section.goal(
                        f"leader CPU per command, {connections} connections, durable",
                        found[1],
                        "us",
                        measured=f"{found[1]:.1f} us",
                        floor="none: absolute",
                        at_most=LEADER_US_MAX,
                    )
    heads = ["", "connections", "commands/s", "leader CPU us", "follower CPU us"]
    section.tables.append(Table([*heads, "leader wake-ups", "follower wake-ups"], rows))
    return section


def _measure(cluster: Cluster, pool: SessionPool, streams: list[Stream], options: Options) -> list[float]:
    """Return the medians of commands per second, and of the leader's and a follower's CPU us and wake-ups."""
    leader = cluster.leader()
    pids = [pid_of(leader), pid_of(followers(cluster, leader)[0])]
    commands = options.pick(400, 100) * (1 if len(streams) == 1 else 10)
    commands -= commands % (2 * len(streams))
    pump(pool, streams, commands // 4)
    rounds = []
    for _ in range(options.pick(7, 3)):
        spent = [(procfs.cpu_s(pid), procfs.wake_ups(pid)) for pid in pids]
        began = time.perf_counter()
        pump(pool, streams, commands)
        seconds = time.perf_counter() - began
        cpu_us = [(procfs.cpu_s(pid) - cpu_s) / commands * 1e6 for pid, (cpu_s, _) in zip(pids, spent, strict=True)]
        woken = [(procfs.wake_ups(pid) - before) / commands for pid, (_, before) in zip(pids, spent, strict=True)]
        rounds.append([commands / seconds, *cpu_us, *woken])
    return [percentile(column, 0.5) for column in zip(*rounds, strict=True)]

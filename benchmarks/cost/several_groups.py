# SPDX-License-Identifier: Apache-2.0
"""CPU time of leader, follower and client for a write, with one group and with two."""

import contextlib
import json
import statistics
import sys
import time
from typing import NamedTuple

import dthreading
from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Table, followers, group, pid_of
from benchmarks.harness.worker import Worker

HEADS = [
    "groups",
    "clients",
    "leader us",
    "follower us",
    "client us",
    "measured writes/s",
    "computed ceiling, writes/s",
]


class _Writer(Worker):
    command = ("benchmarks.cost.several_groups",)


class _Costs(NamedTuple):
    leader_us: float
    follower_us: float
    client_us: float
    writes_per_s: float


def run(options: Options) -> Section:
    section = Section("Cost of a write with one group and with two")
    section.notes.append(
        "Each group has three durable replicas, and each client writes to its groups in turn. The ceiling is computed,"
        " not measured: it is what the leaders could serve at that cost if each had a core of its own."
    )
    callers = options.pick(16, 2)
    rounds: dict[tuple[int, int], list[_Costs]] = {(1, callers): [], (2, callers): [], (2, 2 * callers): []}
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(group(memory=False)) for _ in range(2)]
        writers = [stack.enter_context(_Writer(clusters[0])) for _ in range(2 * callers)]
        _measure(clusters, writers, seconds=0)  # connects
        for _ in range(options.pick(3, 1)):
            for (groups, clients), costs in rounds.items():
                costs.append(_measure(clusters[:groups], writers[:clients], options.span_s(4, 0.5)))
    rows: list[list[object]] = []
    for (groups, clients), costs in rounds.items():
        median = _Costs(*map(statistics.median, zip(*costs, strict=True)))
        rows.append([groups, clients, *median, groups * 1e6 / median.leader_us])
    section.tables.append(Table(HEADS, rows))
    return section


def _measure(clusters: list[Cluster], writers: list[_Writer], seconds: float) -> _Costs:
    leaders = [pid_of(cluster.leader()) for cluster in clusters]
    others = [pid_of(node) for cluster in clusters for node in followers(cluster, cluster.leader())]
    clients = [writer.pid for writer in writers]
    before = {pid: procfs.cpu_s(pid) for pid in (*leaders, *others, *clients)}
    began = time.monotonic()
    for writer in writers:
        writer.start("write", seconds, [(cluster.servers, str(cluster.secret_file)) for cluster in clusters[1:]])
    writes = sum(writer.answer() for writer in writers)
    rate = writes / (time.monotonic() - began)

    def per_write_us(pids: list[int]) -> float:
        return float(sum(procfs.cpu_s(pid) - before[pid] for pid in pids) / writes * 1e6)

    followers_per_group = len(others) / len(clusters)
    return _Costs(per_write_us(leaders), per_write_us(others) / followers_per_group, per_write_us(clients), rate)


def _write(seconds: float, further: list[tuple[str, str]]) -> int:
    """Write to the process's own group and the further ones in turn, at least once. Return the number of writes."""
    dicts: list[dthreading.Dict[str, int]] = [dthreading.Dict(name="written")]
    dicts += [dthreading.Group(servers, secret=secret).Dict(name="written") for servers, secret in further]
    until = time.monotonic() + seconds
    writes = 0
    while not writes or time.monotonic() < until:
        for entries in dicts:
            entries["key"] = writes
            writes += 1
    return writes


if __name__ == "__main__":
    for line in sys.stdin:
        _, *arguments = json.loads(line)
        print(_write(*arguments), flush=True)

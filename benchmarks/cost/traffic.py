# SPDX-License-Identifier: Apache-2.0
"""Bytes per command: on the wire between each pair of processes, in the log, and on disk."""

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.harness import socket_stats
from benchmarks.harness.core import Cluster, Options, Section, Table, followers, group, pid_of
from benchmarks.harness.session_pool import SessionPool, Stream, lock, pump, queue
from replicas.storage.segments import SEGMENT_BYTES
from tests.cluster import Node

MANY: Final = 64
ITEM_BYTES: Final = 1000

LONE: Final = {"wire": 190, "log": 530, "written": 4300}
"""The byte limits for a command sent alone.

The wire limit is the measured value plus a tenth. A batch takes at least a sector, a sync at least a page, and a few
percent of commands are accompanied by a heartbeat or an audit.
"""
TOGETHER: Final = {"wire": 95, "log": 90, "written": 400}
"""The byte limits for a command among many, which share a batch's header and padding."""


def run(options: Options) -> Section:
    section = Section("Bytes per command")
    section.notes.append(
        f"A durable group of three; one client that makes lock pairs in sequence, {MANY} concurrent clients,"
        f" and {MANY} clients that put and get items of {ITEM_BYTES} bytes. *wire*: TCP payload, from the kernel's"
        " counters, including heartbeats; only segments with payload count. *log*: the growth of the log."
        " *written*: the bytes that the kernel wrote to disk for the process, in pages of 4 KB if they go through"
        " the cache (`write_bytes` of /proc/PID/io). The zeros written when a log segment is preallocated are"
        " not included. Amplification is *written* divided by the size of the"
        " command as the client sent it."
    )
    commands = options.pick(3000, 600)
    wire_rows: list[list[object]] = []
    disk_rows: list[list[object]] = []
    with group(memory=False) as cluster, SessionPool(cluster) as pool:
        members = pool.open(MANY)
        works = {
            "lock, 1 client": ([Stream(members[0], lock("orders 0"))], commands),
            f"lock, {MANY} clients": (
                [Stream(member, lock(f"orders {i}")) for i, member in enumerate(members)],
                4 * commands,
            ),
            f"queue, {MANY} clients": (
                [Stream(member, queue(f"items {i}"), bytes(ITEM_BYTES)) for i, member in enumerate(members)],
                2 * commands,
            ),
        }
        for streams, _ in works.values():
            pump(pool, streams, 4 * len(streams))
        for what, (streams, count) in works.items():
            found = measure(cluster, lambda: pump(pool, streams, count))  # noqa: B023 - it is called at once
            each = {flow: (carried.size / count, carried.segments / count) for flow, carried in found.wire.items()}
            total = sum(size for size, _ in each.values())
            wire_rows.append([what, *(f"{each[flow][0]:.1f} ({each[flow][1]:.2f})" for flow in FLOWS), total])
            command = each["client", "leader"][0]
            for name in ("leader", "follower 1"):
                log, written, asked = (size / count for size in found.disk[name])
                disk_rows.append([what, name, command, log, asked, written, written / command])
            if what.startswith("lock"):
                bounds = LONE if len(streams) == 1 else TOGETHER
                log, written, _ = (size / count for size in found.disk["leader"])
                for name, size in (("wire", total), ("log", log), ("written", written)):
                    section.add(f"{what}: {name}", size, "bytes/command", bounds[name])
    heads = ["", *(f"{sender} to {receiver}" for sender, receiver in FLOWS), "all"]
    section.tables.append(Table(heads, wire_rows, "On the wire: bytes (segments) per command"))
    heads = ["", "replica", "command", "log", "passed to write", "written", "amplification"]
    section.tables.append(Table(heads, disk_rows, "On disk: bytes per command"))
    return section


FLOWS: Final = (
    ("client", "leader"),
    ("leader", "client"),
    ("leader", "follower 1"),
    ("follower 1", "leader"),
    ("leader", "follower 2"),
    ("follower 2", "leader"),
)


class Found:
    """The bytes that a cluster sent and wrote for some work.

    The work must leave the log's first segment less than half full, or the zeros of the next, preallocated segment
    would be counted as written.
    """

    def __init__(self) -> None:
        self.wire: dict[tuple[str, str], socket_stats.Carried] = {}
        self.disk: dict[str, tuple[int, int, int]] = {}
        """For each replica: bytes of log, bytes written to disk, and bytes passed to write calls."""


def measure(cluster: Cluster, work: Callable[[], None]) -> Found:
    leader = cluster.leader()
    nodes = {"leader": leader} | {f"follower {i}": node for i, node in enumerate(followers(cluster, leader), 1)}
    pids = {"client": os.getpid()} | {name: pid_of(node) for name, node in nodes.items()}
    found = Found()
    _settle(cluster)
    disk_before = {name: _disk(node) for name, node in nodes.items()}
    wire_before = socket_stats.carried(pids)
    work()
    _settle(cluster)
    wire = socket_stats.carried(pids)
    for flow in FLOWS:
        after, before = wire[flow], wire_before[flow]
        found.wire[flow] = socket_stats.Carried(after.size - before.size, after.segments - before.segments)
    for name, node in nodes.items():
        log, written, asked = (after - before for after, before in zip(_disk(node), disk_before[name], strict=True))
        found.disk[name] = (log, written, asked)
        assert node.ask("status")["log_bytes"] < SEGMENT_BYTES // 2, "the preallocation of a segment was counted too"
    return found


def _settle(cluster: Cluster) -> None:
    """Wait until all followers have caught up, so that their writes are counted in full."""
    cluster.until(lambda: len({node.ask("status")["applied"] for node in cluster.nodes}) == 1)


def _disk(node: Node) -> tuple[int, int, int]:
    text = Path(f"/proc/{pid_of(node)}/io").read_text()
    numbers = {name: int(number) for name, number in re.findall(r"(\w+): (\d+)", text)}
    return node.ask("status")["log_bytes"], numbers["write_bytes"], numbers["wchar"]

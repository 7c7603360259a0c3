# SPDX-License-Identifier: Apache-2.0
"""Checks that memory and disk use stay bounded over many commands: three durable replicas, small values."""

import time
from itertools import pairwise

from benchmarks.harness import procfs
from benchmarks.harness.core import Cluster, Options, Section, Table, group, pid_of
from benchmarks.harness.session_pool import SessionPool, Stream, lock, pump, queue
from replicas.replica.snapshots import LOG_BYTES
from replicas.storage.segments import SEGMENT_BYTES

STREAMS = 64
SAMPLES = 36
ROWS = 12
GROWTH_MAX = 1.2
LOG_MAX = LOG_BYTES + 2 * SEGMENT_BYTES
"""The entries between two snapshots, the rest of the older snapshot's segment, and the current segment."""
DISK_MAX = LOG_MAX + 2 * SEGMENT_BYTES
"""The log, one preallocated segment, and room for two snapshots of the small state."""

MEGABYTE = 1_000_000


def run(options: Options) -> Section:
    section = Section(f"Memory and disk over {options.commands:,} commands".replace(",", " "))
    item = bytes(_item_bytes(options.commands))
    section.notes.append(
        f"A durable group of three; {STREAMS} clients, half of which make lock pairs while half put and get"
        f" {len(item)} bytes on queues. *log* is the size of the retained log and *disk* that of the data"
        " directory, including preallocated segments; both are the maximum over the replicas. Every 50 000 entries"
        " or 32 MB, a snapshot is taken and older log segments are dropped. Growth is the peak of the last third"
        " divided by that of the middle third; linear growth would give 1.5."
    )
    samples: list[list[float]] = []
    with group(memory=False) as cluster, SessionPool(cluster) as pool:
        members = pool.open(STREAMS)
        targets = [(lock if i % 2 else queue)(f"object {i}") for i in range(STREAMS)]
        streams = [Stream(member, target, item) for member, target in zip(members, targets, strict=True)]
        start = _sample(cluster)[2]
        began = time.perf_counter()
        for number in range(1, SAMPLES + 1):
            pump(pool, streams, options.commands // SAMPLES)
            samples.append([number * options.commands // SAMPLES, *_sample(cluster)])
        seconds = time.perf_counter() - began
        done = min(node.ask("status")["applied"] for node in cluster.nodes)
    third = SAMPLES // 3
    written = sum(max(0.0, after[1] - before[1]) for before, after in pairwise(samples))
    highest_log, highest_disk, highest_memory = (max(row[column] for row in samples) for column in (1, 2, 3))
    note = f"of about {written / MEGABYTE:.0f} MB written in total"
    section.add("peak: log", highest_log / MEGABYTE, "MB", LOG_MAX / MEGABYTE, note)
    section.add("peak: data directory", highest_disk / MEGABYTE, "MB", DISK_MAX / MEGABYTE)
    limit = start + 2 * LOG_BYTES
    section.add(
        "peak: resident memory",
        highest_memory / MEGABYTE,
        "MB",
        limit / MEGABYTE,
        f"{start / MEGABYTE:.1f} MB at the start",
    )
    middle, last = (max(row[3] for row in part) for part in (samples[third:-third], samples[-third:]))
    section.add(
        "growth of resident memory",
        last / middle,
        "x",
        None if options.quick else GROWTH_MAX,
        "last third / middle third",
    )
    section.add("commands applied", done, "", note=f"{done / seconds:,.0f} a second".replace(",", " "))
    rows = [
        [int(row[0]), *(f"{value / MEGABYTE:.1f}" for value in row[1:4]), int(row[4])]
        for row in samples[SAMPLES // ROWS - 1 :: SAMPLES // ROWS]
    ]
    section.tables.append(Table(["commands", "log, MB", "disk, MB", "resident, MB", "snapshot at slot"], rows))
    return section


def _item_bytes(commands: int) -> int:
    """Choose an item size.

    Shorter runs use larger items, so that the log is still truncated several times, which happens every 50 000 entries
    or 32 MB, in segments of 16 MB.
    """
    return 20 if commands > 500_000 else 1000 if commands > 100_000 else 6000


def _sample(cluster: Cluster) -> list[float]:
    states = [node.ask("status") for node in cluster.nodes]
    resident = max(procfs.rss_bytes(pid_of(node)) for node in cluster.nodes)
    return [
        max(state["log_bytes"] for state in states),
        max(state["disk_bytes"] for state in states),
        resident,
        min(state["snapshot"] for state in states),
    ]

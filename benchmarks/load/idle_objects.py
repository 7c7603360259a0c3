# SPDX-License-Identifier: Apache-2.0
"""Memory of 100,000 idle named objects, and their effect on the acquire/release latency of another lock.

Objects that are not in their initial state (events that are set) must be kept, and may cost memory only. Objects
that are back in their initial state must cost nothing.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from benchmarks.cost.memory_footprint import PAST_SNAPSHOT, STREAMS
from benchmarks.harness import procfs
from benchmarks.harness.core import (
    Cluster,
    Options,
    Section,
    Side,
    Table,
    alternate,
    followers,
    group,
    percentile,
    pid_of,
)
from benchmarks.harness.session_pool import Member, SessionPool, Stream, lock, pump
from benchmarks.harness.worker import Worker
from dthreading._client.session.calls import CHANGE, READ, CallPolicy, Target
from dthreading.wire.messages import Lifetime

RATIO_MAX = 1.05
KEPT_BYTES_MAX = 1000
GONE_BYTES_MAX = 100
"""The memory that a dropped object may appear to leave: two megabytes of noise over all of them."""
GLANCES = 20_000
PAIRS = 30
AT_ONCE = 1000


@dataclass(slots=True)
class Probe:
    """Runs rounds of pairs and records the latency of each pair."""

    worker: Worker
    times: list[float] = field(default_factory=list)

    def round(self) -> float:
        """Run one round and return its median."""
        latencies = self.worker.ask("latencies", PAIRS)
        self.times += latencies
        return percentile(latencies, 0.5)


def run(options: Options) -> Section:
    count, rounds = options.pick(100_000, 10_000), options.pick(60, 12)
    section = Section(f"{count:,} idle named objects".replace(",", " "))
    section.notes.append(
        "Two groups of three in memory, measured alternately: one with a single lock, and one that also has the idle"
        " events, each named, set, and attached to by one session. The time is the median pair of a round, lower"
        " quartile of the rounds; CPU is of all three replicas together. *same*: before the second group had them."
        " Memory is a replica's growth, excluding the log's entries as in `memory_footprint`."
    )
    with contextlib.ExitStack() as stack:
        small, large = (stack.enter_context(group(memory=True)) for _ in range(2))
        probes = [Probe(stack.enter_context(Worker(each))) for each in (small, large)]
        pool = stack.enter_context(SessionPool(large))
        for probe in probes:
            probe.worker.ask("locks", "one")
        few, many = (Side(each, probe.round) for each, probe in zip((small, large), probes, strict=True))
        rows: list[list[object]] = []

        def compare(what: str, demand: float | None) -> None:
            for probe in probes:
                probe.times.clear()
            found = alternate(few, many, rounds)
            worst = [max(probe.times) * 1e3 for probe in probes]
            p99 = [percentile(probe.times, 0.99) * 1e6 for probe in probes]
            times = [seconds * 1e6 for seconds in found.seconds]
            rows.append([what, *times, found.time_ratio, found.cpu_ratio, *p99, *worst])
            section.add(f"pair: {what}", found.time_ratio, "x the p50", demand)
            section.add("", found.cpu_ratio, "x the replicas' CPU", demand)

        compare("same", None)
        member = pool.open(1)[0]
        busy = [Stream(each, lock(f"busy {i}")) for i, each in enumerate(pool.open(STREAMS))]
        if not options.quick:
            pump(pool, busy, PAST_SNAPSHOT)
        grown = partial(_grown, section, pool, large, busy, held=not options.quick)
        events = [_event(number) for number in range(count)]
        grown("event that is set", count, KEPT_BYTES_MAX, lambda: _call(pool, member, events, "set", CHANGE))
        glances, there = options.pick(GLANCES, GLANCES // 10), large.leader().ask("status")["objects"]
        _create_and_drop(pool, member, glances)  # warm up the log's memory; only a leak would grow again
        grown(
            "lock that was created and dropped",
            glances,
            GONE_BYTES_MAX,
            lambda: _create_and_drop(pool, member, glances),
        )
        section.add("objects left of those", large.leader().ask("status")["objects"] - there, "", 0)
        compare(f"1 object, plus {count} idle ones", None if options.quick else RATIO_MAX)
    heads = ["pair", "us, one", "us, many", "ratio", "CPU ratio", "p99 us, one", "p99, many", "max ms, one", "many"]
    section.tables.append(Table(heads, rows))
    return section


def _event(number: int) -> Target:
    return Target("bench", f"event {number}", "Event", (), Lifetime.NAMED)


def _grown(
    section: Section,
    pool: SessionPool,
    cluster: Cluster,
    busy: list[Stream],
    what: str,
    count: int,
    bound: float,
    add: Callable[[], None],
    *,
    held: bool,
) -> None:
    """Report the memory that `add` uses per object. The bound applies only if the log's memory was warmed up."""
    before = _memory(cluster)
    add()
    pump(pool, busy, 2 * STREAMS)
    grown = [(now - then) / count for now, then in zip(_memory(cluster), before, strict=True)]
    note = f"leader {grown[0]:.0f}, follower {grown[1]:.0f}"
    section.add(f"memory: {what}", max(grown), "bytes", bound if held else None, f"{note}; of {count}")


def _memory(cluster: Cluster) -> tuple[int, int]:
    leader = cluster.leader()
    return procfs.rss_bytes(pid_of(leader)), procfs.rss_bytes(pid_of(followers(cluster, leader)[0]))


def _call(pool: SessionPool, member: Member, targets: list[Target], operation: str, policy: CallPolicy) -> None:
    for first in range(0, len(targets), AT_ONCE):
        part = targets[first : first + AT_ONCE]
        answered: list[object] = []
        for target in part:
            member.call(target, operation, (), policy, answered.append)
        pool.until(lambda: len(answered) == len(part))  # noqa: B023 - it is called at once


def _create_and_drop(pool: SessionPool, member: Member, count: int) -> None:
    """Create, query and drop `count` locks."""
    for first in range(0, count, AT_ONCE):
        part = [lock(f"glanced at {number}") for number in range(first, first + AT_ONCE)]
        _call(pool, member, part, "locked", READ)
        for target in part:
            member.session.detach(target)
        pool.touched[member.link.fileno()] = member

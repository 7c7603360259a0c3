# SPDX-License-Identifier: Apache-2.0
"""Latency of one client's acquire/release pair against the baselines: in memory and durable, per CPU placement.

Baselines and pairs are measured in alternating slices, so background load affects both equally.
"""

import os

from benchmarks.harness import cpu_placement
from benchmarks.harness.baselines import Baselines, Relay
from benchmarks.harness.client_pool import Fleet
from benchmarks.harness.core import Options, Plot, Section, Table, group, percentile
from benchmarks.harness.cpu_placement import Placement

DURABLE_MAX, MEMORY_MAX = 2.5, 6.0
COMMANDS = 2
"""The number of commands in a pair."""


def run(options: Options) -> Section:
    section = Section("Lock pair latency, one client")
    section.notes.append(
        "A round trip is a loopback ping-pong of two processes, the chain a blocking relay from a client through a"
        " leader to a follower and back, the sync an fdatasync of 4 KB that were written into a preallocated file. All"
        " were measured in the same run, interleaved with the pairs and pinned alike. The baseline of a pair in memory"
        f" is {COMMANDS} chains, of a durable one {COMMANDS} chains and {COMMANDS} syncs."
        f" Load {os.getloadavg()[0]:.1f}."
    )
    with Relay(1) as round_trip, Relay(2) as chain:
        baselines = Baselines(round_trip, chain)
        times = {mode: _times(mode == "memory", baselines, options) for mode in ("memory", "durable")}
    _tell(section, times, baselines)
    return section


def _times(memory: bool, baselines: Baselines, options: Options) -> dict[Placement, list[float]]:
    found: dict[Placement, list[float]] = {placement: [] for placement in cpu_placement.possible()}
    rounds, seconds = options.pick(6, 2), options.span_s(0.8, 0.3)
    with group(memory=memory) as cluster, Fleet(cluster, cluster.leader()) as fleet:
        name = fleet.name("pair")
        for number in range(rounds):
            for placement in found if number % 2 else reversed(found):
                baselines.take(placement, options.pick(300, 100))
                task = ("Pairs", {"name": name, "times": True})
                found[placement] += fleet.run([[task]], seconds, warm_s=0.1, placement=placement).times
    return found


def _tell(section: Section, times: dict[str, dict[Placement, list[float]]], baselines: Baselines) -> None:
    names = ("round trip", "chain", "sync")
    rows = []
    for placement in times["memory"]:
        median_us = {name: baselines.median_s(name, placement) * 1e6 for name in names}
        rows.append([placement.value, *(v for n in names for v in (median_us[n], baselines.p99_s(n, placement) * 1e6))])
    heads = [head for name in names for head in (f"{name}, us", "p99")]
    section.tables.append(Table(["", *heads], rows, "Baselines"))
    rows, labels = [], []
    bars: dict[str, list[float]] = {"baseline": [], "pair, median": []}
    for mode, by_placement in times.items():
        for placement, found in by_placement.items():
            trip_us, chain_us, sync_us = (baselines.median_s(name, placement) * 1e6 for name in names)
            p50_us, p99_us = (percentile(found, part) * 1e6 for part in (0.5, 0.99))
            floor_us = COMMANDS * (chain_us + (sync_us if mode == "durable" else 0))
            rows.append([mode, placement.value, p50_us, p99_us, p50_us / trip_us, floor_us, p50_us / floor_us])
            labels.append(f"{mode}, {'unpinned' if placement is Placement.FREE else placement.name}")
            bars["baseline"].append(floor_us)
            bars["pair, median"].append(p50_us)
            if placement is Placement.DIFF and mode == "durable":
                section.goal(
                    "durable pair, DIFF",
                    p50_us / floor_us,
                    "x the baseline",
                    measured=f"{p50_us:.0f} us",
                    floor=f"2 x (chain {chain_us:.0f} + fdatasync {sync_us:.0f}) = {floor_us:.0f} us",
                    at_most=DURABLE_MAX,
                )
            elif placement is Placement.DIFF:
                section.goal(
                    "memory pair, DIFF",
                    p50_us / trip_us,
                    "x RTT",
                    measured=f"{p50_us:.0f} us",
                    floor=f"loopback RTT {trip_us:.0f} us",
                    at_most=MEMORY_MAX,
                )
    heads = ["", "placement", "p50, us", "p99, us", "x RTT", "baseline, us", "x baseline"]
    section.tables.append(Table(heads, rows, "Pairs"))
    title = "Lock pair latency of one client, and the machine's baseline"
    section.plots.append(Plot("performance-pair", title, "us", labels, bars))

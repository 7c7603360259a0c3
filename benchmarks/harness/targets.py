# SPDX-License-Identifier: Apache-2.0
"""The table of performance targets, met or missed. Targets relative to other lock services use peers/ results."""

import math
from dataclasses import dataclass
from typing import Any

from benchmarks.harness.core import Figure, Table

SUBJECT = "dthreading"


@dataclass(frozen=True, slots=True)
class AgainstPeer:
    """A target relative to another service: how many times better our value of `key` in `cell` must be."""

    what: str
    peer: str
    cell: str
    key: str
    unit: str
    times: float
    more_is_better: bool


PEERS = (
    AgainstPeer("durable pair p50, against etcd", "etcd", "W1", "p50_us", "us", 4, False),
    AgainstPeer("pairs/s, 16 clients, against etcd", "etcd", "W2 16", "ops_per_s", "/s", 2.5, True),
    AgainstPeer("pairs/s, 16 clients, against Redis with fsync", "redis-always", "W2 16", "ops_per_s", "/s", 1, True),
    AgainstPeer("pairs/s, 64 clients, against Redis with fsync", "redis-always", "W2 64", "ops_per_s", "/s", 1, True),
    AgainstPeer("queue 4x4, against PySyncObj", "pysyncobj", "W4 4x4", "ops_per_s", "/s", 10, True),
    AgainstPeer("barrier of 8, against ZooKeeper", "zookeeper", "W7", "ops_per_s", "/s", 30, True),
    AgainstPeer(
        "server CPU of 1000 pairs, 16 clients, against etcd",
        "etcd",
        "W2 16",
        "server_cpu_s_per_1000",
        " s",
        3,
        False,
    ),
)


def against_peers(results: dict[str, Any]) -> list[Figure]:
    """Return how many times better we are for each of `PEERS`, or NaN if either value is missing."""
    found = []
    for each in PEERS:
        ours, theirs = (_value(results, system, each) for system in (SUBJECT, each.peer))
        if ours and theirs:
            times = ours / theirs if each.more_is_better else theirs / ours
            measured, floor = f"{ours:.4g}{each.unit}", f"{each.peer} {theirs:.4g}{each.unit}"
        else:
            times, measured, floor = float("nan"), "not measured", each.peer
        found.append(
            Figure(each.what, times, "x", at_least=each.times, goal=True, measured=measured, floor=floor),
        )
    return found


def _value(results: dict[str, Any], system: str, wanted: AgainstPeer) -> float | None:
    value = results["systems"].get(system, {}).get("cells", {}).get(wanted.cell, {}).get(wanted.key)
    return value if isinstance(value, float | int) else None


def table(goals: list[Figure]) -> Table:
    """Tabulate each target with its measurement, its baseline, and whether it was met."""
    rows = []
    for figure in goals:
        unknown = math.isnan(figure.value)
        status = "not measured" if unknown else "met" if figure.kept else "**missed**"
        ratio = "" if unknown or figure.floor.startswith("none") else figure.value
        rows.append([figure.what, figure.measured, figure.floor, ratio, figure.demand, status])
    return Table(["target", "measured", "baseline", "ratio", "required", ""], rows, "Speed targets")

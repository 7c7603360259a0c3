# SPDX-License-Identifier: Apache-2.0
"""Compares two servers that log to PostgreSQL with three durable replicas on the same disk, in interleaved runs."""

import statistics
import time

from benchmarks.harness.client_pool import Fleet
from benchmarks.harness.core import Options, Section, Table, group, percentile
from benchmarks.harness.worker import Worker
from benchmarks.load import throughput
from tests.replicas.postgres.postgres import Postgres, Servers, programs

PAIR_MAX = 1.1
RATE_MIN = 1.0
FAILOVER_MAX_S = 1.0
CLIENTS = 16


def run(options: Options) -> Section:
    section = Section("A group with its log in PostgreSQL")
    if programs() is None:
        section.notes.append("PostgreSQL is not installed.")
        return section
    with Postgres(durable=True) as postgres, Servers(postgres.url) as servers:
        with group(memory=False) as three, Fleet(three, three.leader()) as one, Fleet(servers, servers.leader()) as two:
            pair_us, rate = _alternately((one, two), options)
        failover_s = statistics.median(_failover_s(servers) for _ in range(options.pick(7, 3)))
    section.add("pair of one client, relative to three replicas", pair_us[1] / pair_us[0], "x the time", PAIR_MAX)
    measured, floor = f"{rate[1]:.0f} pairs/s", f"three replicas {rate[0]:.0f}"
    what = f"pairs/s, {CLIENTS} clients"
    section.goal(what, rate[1] / rate[0], "x as many", measured=measured, floor=floor, at_least=RATE_MIN)
    section.add("time from killing the leader to the next pair", failover_s, "s", FAILOVER_MAX_S)
    rows = [[name, pair_us[side], rate[side]] for side, name in enumerate(("three replicas", "database"))]
    section.tables.append(Table(["", "pair, us", f"pairs/s, {CLIENTS} clients"], rows, "Medians of the rounds"))
    return section


def _alternately(fleets: tuple[Fleet, Fleet], options: Options) -> tuple[list[float], list[float]]:
    pairs_us: tuple[list[float], ...] = [], []
    found: tuple[list[float], ...] = [], []
    seconds = options.span_s(1.0, 0.5)
    for number in range(options.pick(7, 3)):
        for side in (0, 1) if number % 2 else (1, 0):
            fleet = fleets[side]
            alone = fleet.run([[("Pairs", {"name": fleet.name("pair"), "times": True})]], seconds, warm_s=0.1)
            pairs_us[side].append(percentile(alone.times, 0.5) * 1e6)
            found[side].append(fleet.run(throughput.own(fleet, CLIENTS), seconds, warm_s=0.2).rate)
    return [*map(statistics.median, pairs_us)], [*map(statistics.median, found)]


def _failover_s(servers: Servers) -> float:
    with Worker(servers) as worker:
        worker.ask("locks", "one")
        worker.ask("pairs", 1)
        time.sleep(2)  # a restarted server gives the leader time to reconnect
        leader = servers.leader()
        began_s = time.monotonic()
        servers.kill(leader)
        worker.ask("pairs", 1)
        took_s = time.monotonic() - began_s
    servers.start(leader)
    return took_s

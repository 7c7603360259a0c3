# SPDX-License-Identifier: Apache-2.0
"""CPU time of all processes for a read, a write and a `change` of a Dict, in uncontended lock pairs."""

from __future__ import annotations

import statistics
import subprocess
import sys
from typing import Final

from benchmarks.harness import procfs
from benchmarks.harness.core import Options, Section, Table, replicas_cpu_s
from tests.cluster import Cluster

PROGRAM: Final = """
import random, sys
import dthreading

lock, small, large = dthreading.Lock(name="lock"), dthreading.Dict(name="small"), dthreading.Dict(name="large")
keys = {id(small): [f"key {n}" for n in range(1000)], id(large): [f"key {n}" for n in range(100_000)]}
for shared in small, large:
    shared.update(dict.fromkeys(keys[id(shared)], 0))

def pair(shared, key):
    lock.acquire()
    lock.release()
def read(shared, key): shared[key]
def write(shared, key): shared[key] = 1
def change(shared, key): shared.change(key, lambda count: count + 1)
def whole(shared, key): dict(shared)

for line in sys.stdin:
    call, shared, count = eval(line)
    for key in random.choices(keys[id(shared)], k=count):
        call(shared, key)
    print(flush=True)
"""

AT_MOST: Final = {"read": 0.35, "write": 0.8, "change": None}
"""The limit for each call on a Dict of 1,000 entries, in units of one lock pair."""

GROWTH_MAX: Final = 1.2
"""The cost with 100,000 entries, relative to that with 1,000."""


def run(options: Options) -> Section:
    section, rows = Section("Shared data"), []
    rounds, count = options.pick(9, 3), options.pick(1000, 150)
    section.notes.append(f"Medians of {rounds} rounds of {count} calls, interleaved. The lock is not kept.")
    for where, size in ("one replica", 1), ("three replicas", 3):
        with Cluster(size) as cluster:
            us = _measure(cluster, rounds, count)
        for call, most in AT_MOST.items():
            small, large = us[f"{call}, small"], us[f"{call}, large"]
            section.add(f"{call}, {where}", small / us["pair, small"], "pairs", most)
            section.add(f"{call} of 100,000 entries, {where}", large / small, "x", most and GROWTH_MAX)
        rows += [[where, what, cost] for what, cost in us.items()]
    section.tables.append(Table(["", "call and Dict", "CPU us"], rows))
    return section


def _measure(cluster: Cluster, rounds: int, count: int) -> dict[str, float]:
    """Return the CPU microseconds per call, keyed by "call, Dict"."""
    environment = cluster.client_environment(DTHREADING_NAMESPACE="bench", DTHREADING_KEEP_LOCKS="0")
    command, pipe = [sys.executable, "-c", PROGRAM], subprocess.PIPE
    with subprocess.Popen(command, env=environment, stdin=pipe, stdout=pipe, text=True) as program:

        def cost_us(what: str, times: int) -> float:
            before = procfs.cpu_s(program.pid) + replicas_cpu_s(cluster)
            print(f"{what}, {times}", file=program.stdin, flush=True)
            assert program.stdout is not None
            assert program.stdout.readline(), "the program has failed"
            return (procfs.cpu_s(program.pid) + replicas_cpu_s(cluster) - before) / times * 1e6

        cases = ["pair, small", *(f"{call}, {size}" for call in AT_MOST for size in ("small", "large"))]
        cost_us(cases[0], count)
        found = [[cost_us(case, count) for case in cases] for _ in range(rounds)]
        medians = map(statistics.median, zip(*found, strict=True))
        return {**dict(zip(cases, medians, strict=True)), "whole, large": cost_us("whole, large", 1)}

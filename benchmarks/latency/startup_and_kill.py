# SPDX-License-Identifier: Apache-2.0
"""Start-up time of a process that uses a lock, and the time to free the lock of a killed holder."""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import msgpack

from benchmarks.harness.core import Options, Section, Table, group
from tests.cluster import ROOT, Cluster
from tests.system.programs import Group, Programs

FIRST_LOCK_MS_MAX = 35
DEATH_S_MAX = 0.1

FIRST = """
import time
began = time.process_time()
import dthreading as threading
imported = time.process_time()
lock = threading.Lock(name="first")
loaded = time.process_time()
with lock:
    print(imported - began, loaded - imported, time.process_time() - loaded)
"""

HOLDS = """
    lock = threading.Lock(name="held")
    lock.acquire()
    say(time.monotonic())
    told()
"""


def run(options: Options) -> Section:
    section = Section("Process start-up, and a killed lock holder")
    section.notes.append(
        "CPU time of a process that imports dthreading, creates its first lock, which loads the modules that a call"
        " needs, and acquires it. Then the time from the SIGKILL of a lock's holder until a waiter has it, on"
        " the replicas' own machine."
    )
    with group(memory=False) as cluster:
        firsts = [(*parts, sum(parts)) for parts in _firsts(cluster, options.pick(20, 2))]
        imports, loads, takes, together = (1000 * statistics.median(times) for times in zip(*firsts, strict=True))
        deaths = _deaths(cluster, options.pick(15, 2))
    death = statistics.median(deaths)
    section.goal(
        "import dthreading, and the first shared lock: CPU",
        together,
        "ms",
        measured=f"{together:.1f} ms",
        floor="none: absolute",
        at_most=FIRST_LOCK_MS_MAX,
    )
    section.goal(
        "time from killing a holder until a waiter has the lock",
        death,
        "s",
        measured=f"{death:.3f} s",
        floor="none: absolute",
        at_most=DEATH_S_MAX,
    )
    rows = [["import", imports], ["first lock: loading modules", loads], ["first lock: acquire", takes]]
    section.tables.append(Table(["", "CPU, ms"], rows))
    section.tables.append(
        Table(["holders killed", "min, s", "median, s", "max, s"], [[len(deaths), min(deaths), death, max(deaths)]])
    )
    return section


def _firsts(cluster: Cluster, count: int) -> list[list[float]]:
    """Time the import, the creation and the first acquire in `count` new processes.

    The modules are precompiled, as in an installation, and `site` is disabled, because a development environment
    preloads half the standard library.
    """
    assert msgpack.__file__ is not None
    places = os.pathsep.join(map(str, (ROOT, Path(msgpack.__file__).parent.parent)))
    command = [sys.executable, "-S", "-c", FIRST]
    with tempfile.TemporaryDirectory() as compiled:
        environment = {**cluster.client_environment(), "PYTHONPATH": places, "PYTHONPYCACHEPREFIX": compiled}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        runs = [
            subprocess.run(command, env=environment, check=True, capture_output=True, text=True)
            for _ in range(count + 1)
        ]
    return [[float(word) for word in done.stdout.split()] for done in runs[1:]]  # the first run compiles the modules


def _deaths(cluster: Cluster, count: int) -> list[float]:
    """Kill `count` holders in succession, and return the seconds until the waiter had the lock each time."""
    asking = Group(cluster, "deaths")
    spans = []
    with tempfile.TemporaryDirectory() as folder, Programs(asking.environment(), Path(folder)) as start:
        holder = start(HOLDS)
        holder.hears()
        for _ in range(count):
            waiter = start(HOLDS)
            asking.until_waiting("held", 1)
            killed = time.monotonic()
            holder.kill()
            spans.append(float(waiter.hears()) - killed)
            holder = waiter
    return spans

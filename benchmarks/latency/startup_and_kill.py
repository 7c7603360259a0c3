# SPDX-License-Identifier: Apache-2.0
"""Start-up time of a process that uses a lock, and the time to free the lock of a killed holder."""

import contextlib
import os
import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import msgpack

from benchmarks.harness.core import Options, Section, Table, group
from tests.cluster import ROOT, Cluster
from tests.system.programs import Group, Programs

FIRST_LOCK_MS_MAX = 35
DEATH_S_MAX = 0.1
READY_MADE_RATIO_MAX = 2.5
IN_TEST_RATIO_MAX = 2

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

LOCK_JOB = "import dthreading\nwith dthreading.Lock(name='job'): pass"
READY_MADE_JOBS = {
    "Claim": "from dthreading.objects import named, ready\nnamed('day', ready.Claim).take(1)",
    "Election": "from dthreading.coordination import Election, named\nwith named('leader', Election).leading(): pass",
}

TEST = """
import time

def test_lock():
    began = time.process_time()
    import dthreading
    with dthreading.Lock(name="first"):
        print("CPU time:", time.process_time() - began)

if __name__ == "__main__":
    test_lock()
"""

AS_FROM_WHEEL = "import pytest; pytest.register_assert_rewrite('dthreading')"
"""A plugin that does for an editable installation what pytest does for the packages of a plugin's wheel."""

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
        " needs, and acquires it; of whole jobs with a ready-made class; and of the first lock under pytest. Then the"
        " time from the SIGKILL of a lock's holder until a waiter has it, on the replicas' own machine."
    )
    with group(memory=False) as cluster:
        firsts = [(*parts, sum(parts)) for parts in _firsts(cluster, options.pick(20, 2))]
        imports, loads, takes, together = (1000 * statistics.median(times) for times in zip(*firsts, strict=True))
        lock_s, *ready_made_s = _jobs(cluster, options.pick(10, 1))
        outside_s, in_test_s = _outside_and_in_test(cluster, options.pick(10, 1))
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
        "a job with a `Claim` or an `Election`, whichever costs more: CPU",
        max(ready_made_s) / lock_s,
        "x",
        measured=f"{1000 * max(ready_made_s):.0f} ms",
        floor=f"a job with a `Lock`: {1000 * lock_s:.0f} ms",
        at_most=READY_MADE_RATIO_MAX,
    )
    section.goal(
        "the import and the first shared lock in a test: CPU",
        in_test_s / outside_s,
        "x",
        measured=f"{1000 * in_test_s:.0f} ms",
        floor=f"outside pytest: {1000 * outside_s:.0f} ms",
        at_most=IN_TEST_RATIO_MAX,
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
    with _caching_bytecode(cluster) as environment:
        outputs = [_output(["-S", "-c", FIRST], {**environment, "PYTHONPATH": places}) for _ in range(count + 1)]
    return [[float(word) for word in output.split()] for output in outputs[1:]]  # the first run compiles the modules


def _jobs(cluster: Cluster, count: int) -> list[float]:
    """Return the least CPU time of a whole process with a lock, and then those with each ready-made class."""

    def cpu_s(program: str, environment: dict[str, str]) -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        _output(["-c", program], environment)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    programs = [LOCK_JOB, *READY_MADE_JOBS.values()]
    with _caching_bytecode(cluster) as environment:
        turns = [[cpu_s(program, environment) for program in programs] for _ in range(count + 1)]
    return [min(times) for times in zip(*turns, strict=True)]


def _outside_and_in_test(cluster: Cluster, count: int) -> tuple[float, float]:
    """Return the least CPU time of the first lock in a script, and in a test.

    As in a container, the modules are precompiled, and pytest cannot cache those whose asserts it rewrites.
    """

    def cpu_s(arguments: list[str], environment: dict[str, str]) -> float:
        (seconds,) = re.findall(r"CPU time: (\S+)", _output(arguments, environment))
        return float(seconds)

    with _caching_bytecode(cluster) as environment, tempfile.TemporaryDirectory() as folder:
        test = Path(folder, "test_lock.py")
        test.write_text(TEST, encoding="utf-8")
        Path(folder, "as_from_wheel.py").write_text(AS_FROM_WHEEL, encoding="utf-8")
        environment["PYTHONPATH"] = folder
        script, pytest = [str(test)], ["-m", "pytest", "-qs", "-p", "as_from_wheel", str(test)]
        _output(script, environment)
        _output([*pytest, "--assert=plain"], environment)
        environment["PYTHONDONTWRITEBYTECODE"] = "1"
        turns = [(cpu_s(script, environment), cpu_s(pytest, environment)) for _ in range(count)]
    outside, in_test = zip(*turns, strict=True)
    return min(outside), min(in_test)


@contextlib.contextmanager
def _caching_bytecode(cluster: Cluster) -> Iterator[dict[str, str]]:
    """Yield a client's environment in which modules are compiled only by the first process that imports them."""
    with tempfile.TemporaryDirectory() as compiled:
        environment = {**cluster.client_environment(), "PYTHONPYCACHEPREFIX": compiled}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        yield environment


def _output(arguments: list[str], environment: dict[str, str]) -> str:
    """Run Python with these arguments, and return what it prints."""
    return subprocess.check_output([sys.executable, *arguments], env=environment, text=True)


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

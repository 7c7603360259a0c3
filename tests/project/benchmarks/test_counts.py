# SPDX-License-Identifier: Apache-2.0
"""Accuracy of the counting benchmarks (bytecodes, bytes, ballots).

They are checked against programs with known counts, and once each at a tiny size against a real group.
"""

import json
import os
import socket
import subprocess
import sys
from typing import Any

import pytest

from benchmarks.cost import opcodes, traffic
from benchmarks.harness import socket_stats
from benchmarks.harness.bytecode_counter import Counts
from benchmarks.harness.core import Options, Section, group
from benchmarks.harness.session_pool import SessionPool, Stream, lock, pump
from benchmarks.load import cpu_contention, soak
from tests.cluster import ROOT

PROGRAM = """
import benchmarks.harness.bytecode_counter as counted, json, threading
source = compile("def far(n):\\n  for i in range(n): near(i)\\ndef near(n): return n + n", "far.py", "exec")
space = {}
exec(source, space)
counted.watch()
far = space["far"]
def work():
    threads = [threading.Thread(target=far, args=(100,)) for _ in range(3)]
    for thread in threads: thread.start()
    for thread in threads: thread.join()
    counted.charge("other", far, 1000)
    counted.charge(None, far, 1000)
counted.charge("ours", far, 10)
first = counted.counts_so_far("ours")
counted.charge("ours", work)
far(1000)
counts = counted.counts_so_far("ours").since(first)
print(json.dumps([counts.steps, counts.calls]))
"""


def run(program: str) -> str:
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-c", program]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=60).stdout


def test_bytecode_counter_counts_each_thread_once() -> None:
    """Code that ran earlier, for another account or for none, is not included."""
    steps, calls = json.loads(run(PROGRAM))
    assert calls["far.py:near"] == 300
    assert calls["far.py:far"] == 3
    near, rest = divmod(steps["far.py:near"], 300)
    assert rest == 0
    assert 3 <= near <= 5  # RESUME (not for sys.monitoring), LOAD_FAST twice or a double one, BINARY_OP, RETURN_VALUE
    assert steps["far.py:far"] > 300 * 4
    assert not any("bytecode_counter.py" in name for name in steps)


@pytest.fixture(scope="module")
def counted() -> dict[str, dict[str, Counts]]:
    return opcodes.measure()


def test_each_process_is_charged_for_its_own_part(counted: dict[str, dict[str, Counts]]) -> None:
    client, leader, follower = (counted["pair"][process].calls for process in opcodes.PROCESSES)
    begin = "dthreading/_client/session/core.py:ClientSession.begin"
    acquire = "replicas/objects/locks.py:Lock.acquire"
    assert (client[begin], leader[begin], follower[begin]) == (2 * opcodes.REPEATS, 0, 0)
    assert (client[acquire], leader[acquire], follower[acquire]) == (0, opcodes.REPEATS, opcodes.REPEATS)


@pytest.mark.every_part
@pytest.mark.skipif(sys.version_info[:2] != opcodes.BUDGETS_PYTHON, reason="each version has other bytecodes")
def test_operations_stay_within_their_bytecode_budgets(counted: dict[str, dict[str, Counts]]) -> None:
    """See "Bytecode budgets" in DEVELOPMENT.md."""
    found, budgets = opcodes.totals(counted), opcodes.budgets()
    assert found.keys() == budgets.keys()
    limit = 1 + opcodes.TOLERANCE
    assert {what: (budgets[what], steps) for what, steps in found.items() if steps > budgets[what] * limit} == {}


def test_bytes_per_connection_are_counted() -> None:
    """The counts equal the bytes sent in each direction, and an uninvolved process has none."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        port = listening.getsockname()[1]
        program = f"""if True:
            import socket
            connection = socket.create_connection(("127.0.0.1", {port}))
            connection.sendall(b"x" * 100)
            connection.recv(9)
            connection.recv(9)"""
        with subprocess.Popen([sys.executable, "-c", program]) as other:
            connection, _ = listening.accept()
            with connection:
                left = 100
                while left:
                    left -= len(connection.recv(left))
                pids = {"here": os.getpid(), "there": other.pid, "elsewhere": os.getppid()}
                assert socket_stats.carried(pids)["there", "here"].size == 100
                assert socket_stats.carried(pids)["here", "there"].size == 0
                connection.sendall(b"12345")
                assert socket_stats.carried(pids)["here", "there"] == socket_stats.Carried(5, 1)
                assert set(socket_stats.carried(pids)) == {("here", "there"), ("there", "here")}


def test_bytes_per_command_are_counted() -> None:
    with group(memory=False) as cluster, SessionPool(cluster) as pool:
        streams = [Stream(pool.open(1)[0], lock("one"))]
        pump(pool, streams, 10)
        found = traffic.measure(cluster, lambda: pump(pool, streams, 100))
    size, segments = found.wire["client", "leader"].size / 100, found.wire["client", "leader"].segments
    assert 10 < size < 100
    assert segments >= 100
    for follower in ("follower 1", "follower 2"):
        assert found.wire["leader", follower].size / 100 > size, "each follower must receive the whole command"
    for log, _, asked in found.disk.values():
        # The number of commands per sector depends on timing, but all of them must be logged.
        assert asked >= log >= 100 * 10
        assert log % 512 == 0


def test_elections_under_cpu_load_are_counted() -> None:
    with group(memory=True) as cluster, cpu_contention.BusyProcesses(1) as busy:
        before = cpu_contention.highest_ballot(cluster)
        with busy.running():
            cluster.leader().kill()
            cluster.leader()
        assert cpu_contention.highest_ballot(cluster) > before
        assert all(process.poll() is None for process in busy.processes)
    assert all(process.poll() is not None for process in busy.processes)


def test_abandoned_sessions_remain_and_closed_ones_do_not() -> None:
    """The session benchmark would measure nothing if its sessions were closed."""
    with group(memory=True) as cluster, SessionPool(cluster) as pool:
        pool.abandon(pool.open(3))
        assert pool.members == []
        closed = pool.open(1)
        assert cluster.leader().ask("status")["sessions"] == 4
        pool.close(closed)
        cluster.until(lambda: cluster.leader().ask("status")["sessions"] == 3)
        assert len(pool.open(1)) == 1
        assert cluster.leader().ask("status")["sessions"] == 4


def sample(minute: float, **changed: Any) -> soak.Sample:
    cpu = {"leader": 100.0, "client": 50.0}
    usual: dict[str, Any] = {"p50_us": 1000.0, "p99_us": 2000.0, "pairs": 100, "on_core_us": 300.0}
    memory = {"leader": 30_000_000, "client": 20_000_000}
    return soak.Sample(minute, **{**usual, "cpu_us": cpu, "resident": memory, **changed})


def missed_targets(samples: list[soak.Sample]) -> set[str]:
    """Return the targets that these samples miss."""
    section = Section("soak")
    soak.add_growth(section, samples, Options(quick=False, commands=1), held_to_time=True)
    return {figure.what for figure in section.figures if figure.kept is False}


def test_drift_is_distinguished_from_steady_run() -> None:
    """Drift is also distinguished from a busier machine, where the wait for a core grows as much as the latency."""
    assert missed_targets([sample(minute) for minute in range(30)]) == set()
    slower = [sample(minute, p50_us=1000.0 + 20 * minute) for minute in range(30)]
    assert missed_targets(slower) == {"growth of p50 relative to that time"}
    neighbours = [sample(m, p50_us=1000.0 + 20 * m, on_core_us=300.0 + 6 * m) for m in range(30)]
    assert missed_targets(neighbours) == set()
    leak = [sample(m, resident={"leader": 30_000_000 + m * 1_000_000, "client": 20_000_000}) for m in range(30)]
    assert missed_targets(leak) == {"growth of memory, leader"}
    assert soak.slope_of([0.0, 1.0, 2.0], [5.0, 7.0, 9.0]) == pytest.approx(2.0)

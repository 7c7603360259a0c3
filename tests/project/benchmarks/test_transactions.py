# SPDX-License-Identifier: Apache-2.0
"""What the jobs of the benchmark `transactions` cost on three replicas, counted exactly, and that it runs."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from benchmarks.load import transactions
from tests.cluster import ROOT
from tests.project.benchmarks.test_benchmarks import RUN_S, bench

pytestmark = [
    pytest.mark.deep,
    pytest.mark.skipif(not sys.platform.startswith("linux"), reason="the benchmarks are for Linux only"),
]

PROGRAM = """
from benchmarks.harness import manual_clock
manual_clock.install()
import contextlib, json, os, pathlib, sys, time
from benchmarks.harness.stepped_group import STEP_US, SteppedGroup
from benchmarks.load import transactions
from dthreading import Dict, queue

JOBS = 20
stack = contextlib.ExitStack()
machine = SteppedGroup(pathlib.Path(sys.argv[1]), stack)._replicas[0].daemon.core.machine
jobs, totals, results = queue.Queue(name="jobs"), Dict(name="totals"), queue.Queue(name="results")
costs = {}
for do_job in (transactions.separate_calls, transactions.transaction):
    jobs.put_many(range(1 + JOBS))
    do_job(jobs, totals, results)
    began, applied = time.monotonic(), machine.applied
    for _ in range(JOBS):
        do_job(jobs, totals, results)
    steps = round((time.monotonic() - began) * 1e6 / STEP_US)  # the manual clock moves a step for each round trip
    costs[do_job.__name__] = {"round trips": steps / JOBS, "entries": (machine.applied - applied) / JOBS}
print(json.dumps(costs), flush=True)
os._exit(0)
"""


def test_job_as_transaction_takes_two_round_trips_and_two_log_entries() -> None:
    environment = {key: value for key, value in os.environ.items() if not key.startswith("DTHREADING_")}
    with tempfile.TemporaryDirectory() as folder:  # its path is short enough for a Unix socket
        command = [sys.executable, "-c", PROGRAM, folder]
        costs = json.loads(subprocess.check_output(command, cwd=ROOT, env=environment, timeout=RUN_S))
    assert costs == {
        "separate_calls": {"round trips": 3, "entries": 4},
        "transaction": {"round trips": 2, "entries": 2},
    }


def test_benchmark_measures_both_forms(tmp_path: Path) -> None:
    result = bench("transactions", "--json", str(tmp_path / "found.json"))
    assert result.returncode == 0, result.stdout + result.stderr
    (table,) = json.loads((tmp_path / "found.json").read_text())["transactions"]["tables"]
    assert {label for label, rate, _ in table["rows"] if rate > 0} >= {transactions.SEPARATE, transactions.TOGETHER}

# SPDX-License-Identifier: Apache-2.0
"""The simulator's tools: a seed gives the same trace in every process, and a failing simulation is shrunk."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import traceback
from pathlib import Path

import pytest

from tests.faults.sim import __main__ as searching
from tests.faults.sim import injectors, runner, summary
from tests.faults.sim.__main__ import main as search
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.replay import main as replay
from tests.faults.sim.runner import Options
from tests.faults.sim.summary import NOTHING

pytestmark = pytest.mark.deep

ROOT = Path(__file__).resolve().parents[3]
SEEDS = (5, 14, 35)
"""Seeds that are cheap to run."""

TRACES = f"""
from tests.faults.sim.runner import run_group
from tests.faults.sim.replay import run

print([run_group(seed).kernel.trace for seed in {SEEDS}], run(11, 3).kernel.trace)
"""


def _traces(hash_seed: str) -> str:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        [sys.executable, "-c", TRACES], env=environment, cwd=ROOT, capture_output=True, text=True, check=True
    )
    return done.stdout


def test_trace_is_independent_of_hash_seed() -> None:
    """Iterating over a set, in the product or the simulator, would give a different trace in another process."""
    assert _traces("1") == _traces("2")


SHORT = Options(replicas=3, faults_s=20)


@pytest.fixture
def seed(monkeypatch: pytest.MonkeyPatch) -> int:
    """The seed of a simulation that is made to fail when one kind of fault follows another."""
    before = injectors.strike

    def strike(simulation: Simulation, kind: str, rng: random.Random) -> None:
        before(simulation, kind, rng)
        assert kind != "mend" or not simulation.kernel.seen["fault: cut"], "it was cut and healed"

    monkeypatch.setattr(injectors, "strike", strike)
    return next(seed for seed in range(100) if runner.fails(seed, SHORT))


def test_failing_simulation_is_shrunk(seed: int, capsys: pytest.CaptureFixture[str]) -> None:
    small = runner.shrunk(seed, SHORT)
    plan = small.plan(seed)
    assert [fault.kind for fault in plan.faults] == ["cut", "mend"]
    assert len(SHORT.plan(seed).parts) > len(plan.parts) == 2, "no client is needed for the failure"
    assert replay(small.command(seed).split()[3:]) == 1
    assert "it was cut and healed" in capsys.readouterr().out


def test_failure_shows_replay_command(seed: int) -> None:
    with pytest.raises(AssertionError) as raised:
        runner.run_group(seed, SHORT)
    (note,) = raised.value.__notes__
    assert f"see it again with: python -m tests.faults.sim.replay group {seed} --replicas 3 --seconds 20" in note


def test_replay_filters_trace_by_object(capsys: pytest.CaptureFixture[str]) -> None:
    assert replay(["group", "6", "--seconds", "3", "--object", "lock a", "--lines", "100000"]) == 0
    told = capsys.readouterr().out
    assert "'acquire'" in told
    assert "'put'" not in told


def test_search_prints_summary(capsys: pytest.CaptureFixture[str]) -> None:
    assert search(["--first", "0", "--simulations", "4", "--jobs", "2"]) == 0
    told = capsys.readouterr().out
    assert told.startswith("4 simulations, ")
    assert told.endswith("none failed\n")


def test_search_starts_from_new_seed_and_prints_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    tasks: list[range] = []
    monkeypatch.setattr(searching, "random", random.Random(1))
    monkeypatch.setattr(searching, "_results", lambda options: tasks.extend(searching._tasks(options)) or [])
    for _ in range(2):
        assert search(["--simulations", "1"]) == 0
    (first,), (second,) = tasks
    assert first != second
    assert capsys.readouterr().err == f"starting from seed {first}\nstarting from seed {second}\n"


def test_search_reports_failing_seed_immediately(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    try:
        error = AssertionError("somebody waits for ever\nand this is the story")
        error.add_note("\nsee it again with: a command")
        raise error
    except AssertionError:
        failure = traceback.format_exc()
    monkeypatch.setattr(searching, "_results", lambda _: [(NOTHING, [(7, failure)])])
    monkeypatch.setattr(searching, "SHRINK_AT_MOST", 0)
    monkeypatch.setattr(searching, "PROGRESS_S", 0.0)
    assert search(["--first", "5"]) == 1
    told = capsys.readouterr()
    assert told.err.splitlines() == [
        "starting from seed 5",
        "seed 7 failed: AssertionError: somebody waits for ever",
        "after 0 minutes: 0 simulations, 1 failed",
    ]
    assert "see it again with: a command" in told.out
    assert told.out.endswith("1 failed\n")


def test_summary_lists_unreached_coverage_goals() -> None:
    assert "TakeOver" in NOTHING.never
    assert any(line.split() == ["TakeOver", "NEVER"] for line in NOTHING.lines())
    assert {"Call", "Accept", "Forward", "fault: crash"} <= {*summary.expected()}

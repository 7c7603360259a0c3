# SPDX-License-Identifier: Apache-2.0
"""The simulator's tools: a seed gives the same trace in every process, and a failing simulation is shrunk."""

import os
import random
import signal
import subprocess
import sys
import traceback
from collections import Counter
from itertools import islice
from pathlib import Path

import pytest

from tests.faults.sim import __main__ as searching
from tests.faults.sim import injectors, runner, summary
from tests.faults.sim.__main__ import main as search
from tests.faults.sim.batch import Result
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.replay import main as replay
from tests.faults.sim.runner import Options
from tests.faults.sim.scenario_list import SCENARIOS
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


def test_search_prints_summary_with_row_for_each_scenario(capsys: pytest.CaptureFixture[str]) -> None:
    assert search(["--first", "0", "--simulations", "4", "--jobs", "2", "--only", "group", "storage", "consensus"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("4 simulations, ")
    rows = [line.split()[:3] for line in lines[-4:-1]]
    assert rows == [["group", "2", "0"], ["storage", "1", "0"], ["consensus", "1", "0"]]
    assert lines[-1] == "none of 4 simulations failed"


def tasks_of(monkeypatch: pytest.MonkeyPatch, *arguments: str) -> list[tuple[str, int]]:
    """Return the scenarios and seeds that a search would run."""
    taken: list[tuple[str, int]] = []
    monkeypatch.setattr(searching, "_results", lambda tasks, _: taken.extend(tasks) or [])
    assert search([*arguments]) == 0
    return taken


@pytest.mark.parametrize("total", [1, 500])
def test_search_reaches_both_counts_with_consecutive_seeds(monkeypatch: pytest.MonkeyPatch, total: int) -> None:
    tasks = tasks_of(monkeypatch, "--first", "7", "--simulations", str(total), "--each", "3")
    assert len(set(tasks)) == max(total, 3 * len(SCENARIOS))
    assert set(tasks) >= {(name, seed) for name in SCENARIOS for seed in (7, 8, 9)}


def test_timed_search_shares_cpu_time() -> None:
    options = searching._parser().parse_args(["--minutes", "60"])
    costs = {"group": 1.0, "queues": 1.0, "pauses": 4.0}
    tallies = {name: NOTHING._replace(simulations=1, cpu_s=cpu_s) for name, cpu_s in costs.items()}
    begun = Counter(name for name, _ in islice(searching._tasks(options, tallies), 250))
    assert begun == {"group": 200, "queues": 40, "pauses": 10}


def test_search_starts_from_new_seed_and_prints_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(searching, "random", random.Random(1))
    [(_, first)], [(_, second)] = (tasks_of(monkeypatch, "--simulations", "1") for _ in range(2))
    assert first != second
    assert capsys.readouterr().err == f"starting from seed {first}\nstarting from seed {second}\n"


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_search_prints_its_counts_after_a_signal(number: int) -> None:
    command = [sys.executable, "-m", "tests.faults.sim", "--only", "storage", "--first", "0", "--jobs", "1"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr.readline() == "starting from seed 0\n"
        process.send_signal(number)
        assert process.stdout.read().splitlines()[-2].startswith("storage ")


def test_every_scenario_with_a_plan_is_listed() -> None:
    listed = {getattr(one.plan_of, "func", one.plan_of).__module__.rpartition(".")[2] for one in SCENARIOS.values()}
    files = (ROOT / "tests/faults/sim/scenarios").glob("*.py")
    assert {file.stem for file in files if "\ndef plan_of(" in file.read_text(encoding="utf-8")} <= listed


def test_search_reports_failing_seed_immediately(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    try:
        error = AssertionError("somebody waits for ever\nand this is the story")
        error.add_note("\nsee it again with: a command")
        raise error
    except AssertionError:
        failure = traceback.format_exc()
    monkeypatch.setattr(
        searching, "_results", lambda *_: [Result("queues", 7, NOTHING._replace(simulations=1, failed=1), failure)]
    )
    monkeypatch.setattr(searching, "SHRINK_AT_MOST", 0)
    monkeypatch.setattr(searching, "PROGRESS_S", 0.0)
    assert search(["--first", "5"]) == 1
    told = capsys.readouterr()
    assert told.err.splitlines() == [
        "starting from seed 5",
        "queues 7 failed: AssertionError: somebody waits for ever",
        "after 0 minutes: 1 simulations, 1 failed",
    ]
    assert "see it again with: a command" in told.out
    assert told.out.endswith("1 of 1 simulations failed\n")


def test_summary_lists_unreached_coverage_goals() -> None:
    assert "TakeOver" in NOTHING.never
    assert any(line.split() == ["TakeOver", "NEVER"] for line in NOTHING.lines())
    assert {"Call", "Accept", "Forward", "fault: crash"} <= {*summary.expected()}

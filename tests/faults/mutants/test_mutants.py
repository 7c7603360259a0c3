# SPDX-License-Identifier: Apache-2.0
"""The simulator's gate: every mutant still applies to the product, and its recorded simulation still catches it.

`make test-mutants` runs each mutant's recorded simulation, which takes about three seconds, and a few more if that one
has changed. If no simulation catches a mutant, the test that does (`unit` in its entry) runs with the mutant applied.
`make mutants` searches afresh without recording; `python -m tests.faults.mutants --record` searches and records.
"""

import ast
import builtins
import dis
import subprocess
from collections.abc import Iterator
from types import CodeType, SimpleNamespace
from typing import Any, Final

import pytest

from tests.faults.mutants import records, search, trial
from tests.faults.mutants.catalogue import ROOT, DoesNotApplyError, Mutant, load
from tests.faults.mutants.import_hook import MUTANT_MARK
from tests.faults.mutants.mutations import FAULTS
from tests.faults.mutants.records import Recorded, SimulationRun
from tests.faults.mutants.trial import BROKEN, NO_MUTANT
from tests.faults.mutants.unit_runner import FirstFailure
from tests.faults.sim.conftest import CONSENSUS_SEEDS, GROUP_SEEDS, PROGRAM_SEEDS
from tests.faults.sim.group.simulation import NEW_SEEDS
from tests.faults.sim.scenario_tests import (
    test_containers,
    test_coroutines,
    test_deadlocks,
    test_large_things,
    test_old_data,
    test_partitions,
    test_queue_blocks,
    test_read_write_lock,
)

MUTANTS = load()
RECORDED = records.read()
CAUGHT = {name: record.simulation for name, record in RECORDED.items() if record.simulation is not None}

FURTHER: Final = 20
"""Extra seeds to try, beyond what the search needed, when the recorded run no longer catches a mutant.

Any change to the product can change what a seed does. A mutant that needs more was caught only by chance, and fails the
test.
"""

SEARCH_AGAIN = "record it again with: python -m tests.faults.mutants --record "


@pytest.mark.parametrize("mutant", MUTANTS.values(), ids=MUTANTS.keys())
def test_mutant_applies_to_current_source(mutant: Mutant) -> None:
    """Exactly one function matches the mutant, and the mutation changes its code without using an unknown name."""
    assert mutant.wrong.endswith(".")
    assert set(trial.simulations()) >= set(mutant.simulations)
    path, tree = mutant.module()
    mutated, original = compile(tree, path, "exec"), compile(path.read_bytes(), path, "exec")
    assert mutated != original
    unknown = _global_names(mutated, original) - {*original.co_names, *dir(builtins)}
    assert not unknown, "the product has renamed what the mutant uses"


def _global_names(mutated: CodeType, original: CodeType) -> set[str]:
    """Returns the global names that the changed functions read. Disassembling all functions would take minutes."""
    changed = {*_code_objects(mutated)} - {*_code_objects(original), mutated}
    return {each.argval for code in changed for each in dis.get_instructions(code) if each.opname == "LOAD_GLOBAL"}


def _code_objects(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _code_objects(constant)


def test_unit_test_of_every_mutant_exists() -> None:
    """The deep tests would find a renamed or deleted one only when their part has its turn."""
    for mutant in MUTANTS.values():
        if mutant.unit:
            file, _, test = mutant.unit.partition("::")
            function, _, _ = test.partition("[")
            assert f"def {function}(" in (ROOT / file).read_text(encoding="utf-8"), mutant.name


def test_every_mutant_has_a_recorded_result() -> None:
    """A mutant that escapes is recorded too."""
    assert set(RECORDED) == set(MUTANTS), SEARCH_AGAIN


@pytest.mark.deep
@pytest.mark.parametrize("name", CAUGHT)
def test_mutant_is_caught_by_recorded_simulation(name: str) -> None:
    """Runs are deterministic, but a change to the product can change the recorded one.

    The mutant's unit test must then catch it or, if it has none, one of some further seeds.
    """
    simulation, unit = CAUGHT[name], MUTANTS[name].unit
    seeds = NEW_SEEDS if simulation.seed in NEW_SEEDS else range(NEW_SEEDS[0])  # only new seeds reach some code
    further = [
        f"{simulation.simulation}:{seed}" for seed in seeds[: RECORDED[name].tried + FURTHER] if seed != simulation.seed
    ]
    ran = search.trial(name, [simulation.name, *([] if unit else further)])[-1]
    if ran.check is None and unit:
        _are_caught_by_tests([(name, unit)])
        return
    assert ran.check is not None, (
        f"neither {simulation.name} nor the first {len(further)} catch {name}; {SEARCH_AGAIN}{name}"
    )
    assert not ran.check.startswith(BROKEN), f"{name} must be rewritten: {ran.check}"


def _are_caught_by_tests(pairs: list[tuple[str, str]]) -> None:
    """Check that each mutant is caught by its test, or by another parameter of that test if its inputs have changed."""
    for outcome, (name, unit) in zip(search.run_units(pairs), pairs, strict=True):
        if not outcome.caught and "[" in unit:
            (outcome,) = search.run_units([(name, unit.partition("[")[0])])  # noqa: PLW2901
        assert outcome.broken is None, f"{name} or its test must be rewritten: {outcome.broken}"
        assert outcome.failed is not None, f"{unit} does not catch {name} any more"


TOGETHER = 8
"""The simulations or tests per process: enough to pay for its start, and few enough to finish on a busy machine."""


ONLY_UNITS = [(mutant.name, mutant.unit) for mutant in MUTANTS.values() if mutant.unit and mutant.name not in CAUGHT]
"""The mutants that a test catches but no simulation does."""


@pytest.mark.deep
@pytest.mark.parametrize("first", range(0, len(ONLY_UNITS), TOGETHER))
def test_mutants_that_escape_simulation_are_caught_by_unit_tests(first: int) -> None:
    """Each is caught by the test named in its entry."""
    _are_caught_by_tests(ONLY_UNITS[first : first + TOGETHER])


@pytest.mark.deep
def test_unit_tests_pass_without_mutants() -> None:
    """The modules are loaded through the hook unchanged. A test that checked a file name would catch any mutant."""
    pairs = [(mutant.name, mutant.unit) for mutant in MUTANTS.values() if mutant.unit]
    (outcome,) = search.run_units(pairs, control=True)
    assert outcome.failed is None, outcome
    assert outcome.broken is None, outcome
    assert outcome.ran == len({unit for _, unit in pairs})


TESTED_ANYWAY: Final = {
    "consensus": CONSENSUS_SEEDS,
    "group": GROUP_SEEDS,
    "members": GROUP_SEEDS // 10,
    "programs": PROGRAM_SEEDS,
    "containers": test_containers.SEEDS,
    "coroutines": test_coroutines.SEEDS,
    "deadlocks": test_deadlocks.SEEDS,
    "large": test_large_things.SEEDS,
    "old-data": test_old_data.SEEDS,
    "partitions": test_partitions.SEEDS,
    "queues": test_queue_blocks.SEEDS,
    "read-write": test_read_write_lock.SEEDS,
}
"""How many initial seeds of these simulations are already run by other tests."""

SIMULATION_RUNS = sorted(
    {
        simulation.name
        for simulation in CAUGHT.values()
        if simulation.seed >= TESTED_ANYWAY.get(simulation.simulation, 0)
    }
)


@pytest.mark.deep
@pytest.mark.parametrize("first", range(0, len(SIMULATION_RUNS), TOGETHER))
def test_recorded_simulations_pass_without_mutants(first: int) -> None:
    """Otherwise a failing run would not show that a mutant was caught."""
    assert not search.passes(SIMULATION_RUNS[first : first + TOGETHER])


# --- the gate itself


def test_broken_test_or_mutant_does_not_count_as_caught() -> None:
    """The control run passes, and an invalid failure is distinguished from a real one."""
    name, unit = next((mutant.name, mutant.unit) for mutant in MUTANTS.values() if mutant.unit)
    (nothing_ran,) = search.run_units([(name, unit.partition("::")[0] + "::test_that_is_not_there")])
    assert not nothing_ran.caught
    assert nothing_ran.broken is not None
    mutant = compile("x()", f"log.py{MUTANT_MARK}strange", "exec")
    seen = FirstFailure()
    with pytest.raises(NameError) as failure:
        exec(mutant, {})
    seen.pytest_exception_interact(SimpleNamespace(excinfo=failure), SimpleNamespace(nodeid="a test"))
    assert (seen.test, seen.broken) == ("a test", "NameError: name 'x' is not defined")


@pytest.mark.parametrize(
    ("function", "name"), [("no_such_function", "self"), ("PaxosLog.page", "nothing"), ("__init__", "self")]
)
def test_inapplicable_mutant_raises(function: str, name: str) -> None:
    """The cases are a missing function, one with nothing to mutate, and an ambiguous name."""
    with pytest.raises(DoesNotApplyError, match="'strange' does not apply any more"):
        Mutant("strange", "paxos", "It is.", f"replicas/paxos {function}", ("skips", name)).module()


@pytest.mark.parametrize(
    ("fault", "given", "before", "after"),
    [
        ("skips", "sync", "self._sync()", "pass"),
        ("skips", "log last", "self.log = last", "pass"),
        ("true", "ballot", "ballot > self.promised", "True"),
        ("false", "ready", "self.ready", "False"),
        ("replaces", "sync: self.flush()", "self._sync()", "if True:\n            self.flush()"),
        ("confuses", "last with first", "self.log = last", "self.log = first"),
    ],
)
def test_mutation_changes_only_its_target(fault: str, given: str, before: str, after: str) -> None:
    """An operator changes the smallest check or the whole statement, and never an assert."""
    source = (
        "def f():\n    assert ballot > 0\n    if not self.ready or ballot > self.promised:\n        self._sync()\n"
        "    self.log = last\n    self.log.clear()"
    )
    (function,) = ast.parse(source).body
    assert FAULTS[fault](function, given) == 1
    assert ast.unparse(function) == source.replace(before, after)


def test_mutant_affects_only_its_own_process() -> None:
    """No file is modified, so mutants can run concurrently and while the tree is being edited."""
    name, simulation = next(iter(CAUGHT.items()))
    path, _ = MUTANTS[name].module()
    before = path.read_bytes()
    further = [f"{simulation.simulation}:{seed}" for seed in range(RECORDED[name].tried + FURTHER)]
    with_it = search.trial(name, [simulation.name, *further])[-1]
    (without,) = search.trial(NO_MUTANT, [with_it.name])
    assert with_it.check is not None
    assert without.check is None
    assert path.read_bytes() == before


def test_trial_that_cannot_start_raises() -> None:
    """An import error in the simulator, or an unknown name, does not count as a catch."""
    with pytest.raises(RuntimeError, match="could not begin"):
        search.trial("no such mutant", ["group:0"])


def test_mutant_using_undefined_name_does_not_count_as_caught() -> None:
    """Any simulation would fail on it, which proves nothing: the mutant is out of date."""
    mutant = Mutant("strange", "paxos", "It is.", "replicas/paxos PaxosLog.__init__", ("returns", "gone"))
    path, tree = mutant.module()
    names: dict[str, Any] = {"__name__": "replicas.paxos.strange"}
    exec(compile(tree, f"{path}{MUTANT_MARK}{mutant.name}", "exec"), names)
    with pytest.raises(NameError) as failure:
        names["PaxosLog"](0, 0, [])
    assert trial._said(failure.value).startswith(BROKEN)


def test_simulation_failing_without_mutant_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise one bug in the product or the simulator would make every mutant look caught."""
    fails = {"any mutant": {"group:1", "group:2"}, NO_MUTANT: {"group:1"}}

    def trial(mutant: str, simulations: list[str], catches: int = 1) -> list[SimulationRun]:
        ran = []
        for sim in simulations:
            simulation, _, seed = sim.partition(":")
            ran.append(SimulationRun(simulation, int(seed), "it fails" if sim in fails[mutant] else None, 0.1))
            if ran[-1].check:
                break
        return ran

    monkeypatch.setattr(search, "trial", trial)
    search.unsound.cache_clear()
    mutant = Mutant("any mutant", "objects", "It is.", function="", fault=("", ""))
    found = search.search(mutant, [[f"group:{seed}" for seed in range(5)]])
    search.unsound.cache_clear()
    assert found.recorded == Recorded(3, SimulationRun("group", 2, "it fails", 0.1))


def test_interpreter_crash_counts_as_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some mutants crash the interpreter. The simulation that was running is reported."""
    ended = subprocess.CompletedProcess(
        [], -6, '{"simulation": "group", "seed": 0, "check": null, "cpu_s": 0.1}\n', "x"
    )
    monkeypatch.setattr(subprocess, "run", lambda *_, **__: ended)
    ran = search.trial("any", ["group:0", "group:1", "group:2"])
    assert [(simulation.seed, simulation.check) for simulation in ran] == [
        (0, None),
        (1, "the process ended with -6: x"),
    ]

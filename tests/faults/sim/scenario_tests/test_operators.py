# SPDX-License-Identifier: Apache-2.0
"""Simulations of operators' commands, and the check that every kind of entry and of change is simulated."""

from collections import Counter

import pytest

from dthreading.wire.admin.query_table import QUERIES, Repeat
from replicas.machine import log_commands
from tests.faults.sim.runner import Options, run_group
from tests.faults.sim.scenarios.operators import OperatorsSimulation, plan_of

SEEDS = range(6)

OF_OLD_DATA = {log_commands.Tick, log_commands.StatePart, log_commands.Adopt, log_commands.Move, log_commands.Inherit}
"""These entries are logged only for the data of release 0.1.0, which the scenario `old-data` has."""

OF_OLD_COPIES = {log_commands.RaiseFences}
"""The scenario `old-copies` logs this entry, but counts none, since its group has more than one history."""

OF_CALL_LOGS = {log_commands.LoggedCalls}
"""The scenario `call-logs` has a model of its own, and `test_call_logs.py` checks that it logs this entry."""

OTHER_RUNS = {
    "elections": 0, "runs": 0, "colocated-clients": 0, "audits": 0, "group": 22, "stopped-processes": 0,
    "revocations": 0,
}  # fmt: skip
"""Simulations that have the entries which operators do not cause."""


@pytest.fixture(scope="module")
def seen() -> Counter[str]:
    return sum((run_group(seed, Options("operators")).kernel.seen for seed in SEEDS), Counter())


def test_commands_have_each_outcome(seen: Counter[str]) -> None:
    outcomes = [f"a program's deletion, {outcome}" for outcome in ("absent", "deleted", "in_use")]
    outcomes += ["a forced release, True", "a forced release, False", "a member was removed by its address"]
    assert [outcome for outcome in [*outcomes, "an entry was applied again"] if not seen[f"operators: {outcome}"]] == []


def test_every_changing_query_is_sent(seen: Counter[str]) -> None:
    changing = [name for name, row in QUERIES.items() if row.repeat is not Repeat.READS]
    assert [name for name in changing if not seen[f"query: {name}"]] == []


def test_every_kind_of_entry_is_logged(seen: Counter[str]) -> None:
    seen = sum((run_group(seed, Options(scenario)).kernel.seen for scenario, seed in OTHER_RUNS.items()), seen)
    kinds = set(log_commands.Logged.__args__) - OF_OLD_DATA - OF_OLD_COPIES - OF_CALL_LOGS
    assert {kind.__name__ for kind in kinds if not seen[f"entry: {kind.__name__}"]} == set()


class _DeletingByQuery(OperatorsSimulation):
    def is_deleted_by_query(self, name: str) -> bool:
        return name == "jobs"


def test_late_copy_of_the_query_is_noticed_if_the_name_is_used_again() -> None:
    """This is why programs make a call instead."""
    with pytest.raises(AssertionError, match="delete of 'jobs' takes effect again"):
        _DeletingByQuery(plan_of(4)).run()

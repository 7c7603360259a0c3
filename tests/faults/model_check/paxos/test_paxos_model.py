# SPDX-License-Identifier: Apache-2.0
"""Model-checks three replicas in small scopes, and tests that the search finds mutants.

For larger scopes, run `python -m tests.faults.model_check`.
"""

import pytest

from tests.faults.model_check.mutation import Mutant
from tests.faults.model_check.paxos.agreement import QUICK, explorer
from tests.faults.model_check.paxos.definitions import Scope
from tests.faults.model_check.paxos.mutants import MUTANTS
from tests.faults.model_check.paxos.replicas import Replica

pytestmark = pytest.mark.deep

COUNTED = {
    "2 ballots": 11_029,
    "2 ballots, a command": 21_280,
    "3 ballots": 44_152,
    "a crash": 26_271,
    "a second member": 3_420,
    "a third member": 9_627,
    "another member, and the leader goes": 1_563,
    "a second member and a crash": 459,
}
"""The expected number of states. Small changes are harmless, but a factor of two needs an explanation."""


@pytest.mark.parametrize("name", COUNTED)
def test_invariants_hold_in_every_reachable_state(name: str) -> None:
    """The search is exhaustive, and checks agreement and the other invariants in each state."""
    result = explorer(QUICK[name]).run()
    assert not result.fault, "\n".join(result.trace)
    assert result.complete
    assert COUNTED[name] / 2 < result.states < COUNTED[name] * 2


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_model_check_finds_mutant(mutant: Mutant) -> None:
    """A search that finds no violation is meaningful only if it can find one."""
    with mutant.applied():
        search = explorer(mutant.scope)
        result = search.run()
        assert result.fault
        assert f"FAULT {result.fault}" in list(search.follow(result.replay)), (
            "the replay does not reproduce the violation"
        )


class _Keeping(Replica):
    """A replica whose inbox never drops a message."""

    def _is_dead(self, node: object, mail: object) -> bool:
        return False


class _Patient(Replica):
    """A replica that may also postpone the moves that only send messages."""

    forgets_nothing = False


@pytest.mark.parametrize(
    ("kind", "scope"),
    [
        (_Keeping, Scope(ballots=2, slots=1, catching_up=False, standing=(1, 2))),
        (_Patient, Scope(ballots=2, slots=1, standing=(1, 2))),
        (_Patient, Scope(ballots=2, slots=1, crashes=1, catching_up=False, standing=(1, 2))),
    ],
    ids=["what has no effect any more is dropped", "what changes nothing is said at once", "also with a crash"],
)
def test_state_space_reductions_lose_no_states(kind: type[Replica], scope: Scope) -> None:
    """With and without each of the two reductions, every replica reaches the same states."""
    reached = []
    for each in (Replica, kind):
        search = explorer(scope, each)
        assert search.run().complete
        reached.append([place.reached for place in search.places])
    assert reached[0] == reached[1]

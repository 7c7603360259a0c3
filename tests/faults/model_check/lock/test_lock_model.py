# SPDX-License-Identifier: Apache-2.0
"""Model-checks two clients of one lock in small scopes, and tests that the search finds mutants."""

import pytest

from tests.faults.model_check.lock.invariants import QUICK, explorer
from tests.faults.model_check.lock.mutants import MUTANTS
from tests.faults.model_check.mutation import Mutant

pytestmark = pytest.mark.deep

COUNTED = {
    "a call is withdrawn": 6_188,
    "a connection breaks": 58_212,
    "a call is withdrawn and a connection breaks": 49_403,
    "a lease lapses": 44_826,
    "another leader": 617_078,
    "the Expire of a deposed leader": 214_020,
}
"""The expected number of states. Small changes are harmless, but a factor of two needs an explanation."""


@pytest.mark.every_part
@pytest.mark.parametrize("name", QUICK)
def test_invariants_hold_in_every_reachable_state(name: str) -> None:
    """The search is exhaustive, and checks mutual exclusion, lost wake-ups and the other invariants."""
    result = explorer(QUICK[name]).run()
    assert not result.fault, "\n".join(result.trace)
    assert result.complete
    assert result.at_rest, "no quiescent state was reached"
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

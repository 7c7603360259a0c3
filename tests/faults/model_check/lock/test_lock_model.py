# SPDX-License-Identifier: Apache-2.0
"""Model-checks two clients of one lock in small scopes, and tests that the search finds mutants."""

from __future__ import annotations

import pytest

from tests.faults.model_check.lock.invariants import QUICK, explorer
from tests.faults.model_check.lock.mutants import BUGS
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
"""States. Another number is no fault, but half or twice of it is another model, and somebody should know why."""


@pytest.mark.parametrize("name", QUICK)
def test_invariants_hold_in_every_reachable_state(name: str) -> None:
    """Every reachable state is seen: nobody holds the lock beside another, or waits for nothing, and so on."""
    result = explorer(QUICK[name]).run()
    assert not result.fault, "\n".join(result.trace)
    assert result.complete
    assert result.at_rest, "there are states in which nothing is on its way"
    assert COUNTED[name] / 2 < result.states < COUNTED[name] * 2


@pytest.mark.parametrize("mutant", BUGS, ids=lambda mutant: mutant.name)
def test_model_check_finds_mutant(mutant: Mutant) -> None:
    """A search that finds nothing means something only if it finds what is there."""
    with mutant.planted():
        search = explorer(mutant.scope)
        result = search.run()
        assert result.fault
        assert f"FAULT {result.fault}" in list(search.follow(result.replay)), "the way to it leads there again"

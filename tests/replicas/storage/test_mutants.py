# SPDX-License-Identifier: Apache-2.0
"""The searches detect each mutant of the storage package within a bounded number of states.

For a table: `python -m tests.replicas.storage.crashes --mutants`.
"""

import pytest

from tests.faults.mutants.catalogue import DoesNotApplyError
from tests.replicas.storage.crashes.mutants import MUTANTS, Mutant, hunt
from tests.replicas.storage.crashes.package_copy import Edit, load

STATES_MAX = 3_000
"""Each mutant is detected in far fewer states, so needing more means that a search has become weaker."""


@pytest.mark.deep
@pytest.mark.parametrize("mutant", MUTANTS, ids=[mutant.name for mutant in MUTANTS])
def test_searches_detect_mutant(mutant: Mutant) -> None:
    """Other tests show that the unmodified package passes the same searches."""
    caught = hunt(mutant)
    assert caught is not None
    assert caught.states <= STATES_MAX


def test_inapplicable_mutant_raises() -> None:
    """Otherwise, after a change of the package, the test above would silently run unmodified code."""
    with pytest.raises(DoesNotApplyError, match="0 functions"):
        load("nothing", [Edit("WriteAheadLog.write", "skips", "no_such_name")])


def test_package_copies_are_isolated() -> None:
    assert load("small") is load("small")
    assert load("small").Storage is not load("other").Storage

# SPDX-License-Identifier: Apache-2.0
"""The searches detect each mutant of the storage package within a bounded number of states.

For a table: `python -m tests.replicas.storage.crashes --planted`.
"""

from __future__ import annotations

import pytest

from tests.faults.mutants.catalogue import DoesNotApplyError
from tests.replicas.storage.crashes.mutants import MUTANTS, Mutant, hunt
from tests.replicas.storage.crashes.package_copy import Edit, load

STATES_MAX = 3_000
"""More would mean that a search has grown blind: each is caught after far fewer."""


@pytest.mark.parametrize("mutant", MUTANTS, ids=[mutant.name for mutant in MUTANTS])
def test_searches_detect_mutant(mutant: Mutant) -> None:
    """And the run or the directory that it is tried on is one that the real package stands, as other tests say."""
    caught = hunt(mutant)
    assert caught is not None
    assert caught.states <= STATES_MAX


def test_inapplicable_mutant_raises() -> None:
    """The package has changed: the function must be looked for anew, or the test above would try the package itself."""
    with pytest.raises(DoesNotApplyError, match="0 functions"):
        load("nothing", [Edit("WriteAheadLog.write", "skips", "no_such_name")])


def test_package_copies_are_isolated() -> None:
    """What is planted stays in its copy."""
    assert load("small") is load("small")
    assert load("small").Storage is not load("other").Storage

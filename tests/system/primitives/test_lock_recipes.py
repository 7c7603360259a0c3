# SPDX-License-Identifier: Apache-2.0
"""The manual's recipes for several locks, with contention and a killed holder."""

import pytest

from tests.cluster import ROOT
from tests.project.pages import blocks

pytestmark = pytest.mark.deep


def holder_of(function: str, arguments: str) -> str:
    """Return a program that enters the recipe's context manager, says what it has got, and stays until it is told."""
    recipes = [block["text"] for block in blocks(ROOT / "docs/recipes.md", "python")]
    (recipe,) = [text for text in recipes if f"def {function}(" in text]
    definitions, _, _example = recipe.rpartition("\n\n\n")
    return f"{definitions}\nwith {function}({arguments}) as got: say(got); told()"


def test_all_of_does_not_deadlock_with_opposite_orders(start, group):
    program = holder_of("all_of", "*sys.argv[1:]")
    holders = [start(program, "first")]
    holders[0].hears()
    for waiting, names in enumerate([("first", "second"), ("second", "first", "second")], 1):
        holders.append(start(program, *names))
        group.until_waiting("first", waiting)
    for holder in holders:
        holder.tell()
    for holder in holders[1:]:
        holder.ends(says=("None",), complains=None)


def test_one_of_passes_on_the_number_of_a_killed_holder(start, group):
    program = holder_of("one_of", "'gpu', 2")
    holders = {holder.hears(): holder for holder in [start(program), start(program)]}
    assert sorted(holders) == ["0", "1"]
    waiter = start(program)
    group.until(lambda: any(row["waiting"] for row in group.rows("gpu")))
    holders["1"].kill()
    waiter.hears("1")

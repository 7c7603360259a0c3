# SPDX-License-Identifier: Apache-2.0
"""The manual's recipes for jobs, when jobs fail, workers die and operators interfere."""

import pytest

from tests.cluster import ROOT
from tests.project.pages import blocks

pytestmark = pytest.mark.deep


def recipe_with(words):
    (recipe,) = [found["text"] for found in blocks(ROOT / "docs" / "recipes.md", "python") if words in found["text"]]
    return recipe


def kill_worker_at(start, recipe, statement):
    """Puts the recipe's jobs, and kills a worker when it first comes to that statement."""
    assert statement in recipe
    start(recipe, "put").ends()
    worker = start(recipe.replace(statement, f"say('working'); told(); {statement}"), "work")
    worker.hears("working")
    worker.kill()


@pytest.mark.parametrize("statement", ["...", "t.put(reports, month)"], ids=["first part", "last part"])
def test_final_job_is_put_once_after_worker_is_killed(start, statement):
    recipe = recipe_with('name="parts left"')
    kill_worker_at(start, recipe, statement)
    start("assert queue.Queue(name='reports').empty()").ends()
    start(recipe, "work").ends()
    start("assert queue.Queue(name='reports').get_many(9) == ['March']").ends()


def test_final_job_waits_for_retry_of_failed_part(start):
    recipe = recipe_with('name="parts left"')
    start(recipe, "put").ends()
    failing = recipe.replace("...", "assert number != 3").replace("suppress(", "suppress(AssertionError, ")
    start(failing, "work").ends()
    start("assert queue.Queue(name='reports').empty(); queue.Queue(name='parts').retry_failed()").ends()
    start(recipe, "work").ends()
    start(recipe, "report").ends(says=("report of March",))


UNREACHABLE_ONCE = """
outages = ["the group is down"]

def count_parts():
    if outages:
        raise GroupUnreachable(outages.pop())
    return parts.unfinished_tasks
"""


def test_final_job_is_put_after_outage_between_parts(start):
    recipe = recipe_with('name="parts left"')
    assert "parts.unfinished_tasks" in recipe
    start(recipe, "put").ends()
    start(UNREACHABLE_ONCE + recipe.replace("parts.unfinished_tasks", "count_parts()"), "work").ends()
    start(recipe, "report").ends(says=("report of March",))


def test_batch_comes_back_whole_after_worker_is_killed(start):
    recipe = recipe_with('name="rows to insert"')
    kill_worker_at(start, recipe, "print(len(batch)")
    start("import time\nwhile queue.Queue(name='rows to insert').qsize() < 13: time.sleep(0.01)").ends()
    start(recipe, "work").ends(says=("10 rows", "3 rows"))


def test_batch_is_filled_by_steady_producer(start):
    worker = start(recipe_with('name="rows to insert"').replace("batch_of(10, 1)", "batch_of(10, 600)"), "work")
    produces = "import time\nfor row in range(20): queue.Queue(name='rows to insert').put(row); time.sleep(0.01)"
    start(produces, script="producer").ends()
    worker.ends(says=("10 rows", "10 rows"))

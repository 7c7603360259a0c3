# SPDX-License-Identifier: Apache-2.0
"""The manual's recipes for jobs, and examples/durable_jobs.py, when jobs fail, workers die and operators interfere."""

from __future__ import annotations

import signal
import textwrap

import pytest

from tests.cluster import ROOT, Cluster
from tests.project.pages import blocks
from tests.system.programs import Group, Programs

pytestmark = pytest.mark.deep

FUNCTIONS = """
import os, pathlib, time

def fail_once():
    if not os.path.exists("tried"):
        pathlib.Path("tried").touch()
        raise ConnectionError
    return "second"

def wait_for_file():
    os.write(1, b"running\\n")
    while not os.path.exists("go"):
        time.sleep(0.01)
    return "seen"
"""


class Project:
    """A folder with a copy of the example, whose retries are quick."""

    def __init__(self, start, time_limit_s=60):
        self.start = start
        source = (ROOT / "examples" / "durable_jobs.py").read_text(encoding="utf-8")
        source = source.replace("RETRY_DELAY_S = 1.0", "RETRY_DELAY_S = 0.01")
        source = source.replace("TIME_LIMIT_S = 60", f"TIME_LIMIT_S = {time_limit_s}")
        (start.folder / "durable_jobs.py").write_text(source, encoding="utf-8")
        (start.folder / "functions.py").write_text(FUNCTIONS, encoding="utf-8")

    def run(self, lines):
        self.start("from durable_jobs import *\nfrom functions import *\n" + textwrap.dedent(lines)).ends()

    def worker(self):
        return self.start.run(["durable_jobs.py"], "worker")


@pytest.fixture
def project(start):
    return Project(start)


def test_durable_jobs_go_on_after_cancellation_and_removed_record(project):
    project.run("""
        assert [enqueue(key, abs, -1) for key in "aabc"] == [True, False, True, True]
        del records["a"]
        assert cancel("b") and enqueue("b", abs, -2)
    """)
    project.worker()
    project.run("""
        jobs.join()
        assert (wait("b"), wait("c"), "a" in records) == (("finished", 2), ("finished", 1), False)
        assert enqueue("c", abs, -3) and wait("c") == ("finished", 3)
    """)


def test_durable_job_fails_alone(project, tmp_path):
    (tmp_path / "removed.py").write_text("def function(): ...")
    project.run("import removed; enqueue('a', removed.function); enqueue('b', sys.exit); enqueue('c', fail_once)")
    (tmp_path / "removed.py").unlink()
    project.worker()
    project.run("""
        for key, error in ("a", "ModuleNotFoundError"), ("b", "SystemExit"):
            state, text = wait(key)
            assert state == "failed" and error in text, text
        assert wait("c") == ("finished", "second")
    """)


def test_durable_job_fails_at_its_time_limit(start):
    project = Project(start, time_limit_s=0.1)
    project.worker()
    project.run("enqueue('a', time.sleep, 3600); assert 'TimeLimitExceeded' in wait('a')[1]")


def test_durable_job_fails_after_losing_three_workers(project):
    project.run("enqueue('a', wait_for_file)")
    for _ in range(3):
        worker = project.worker()
        worker.hears("running")
        worker.kill()
    project.worker()
    project.run("assert wait('a')[0] == 'failed'")


def test_durable_job_is_dropped_if_its_record_is_removed_while_it_runs(project):
    project.run("enqueue('a', wait_for_file); enqueue('b', abs, -1)")
    project.worker().hears("running")
    project.run("del records['a']; pathlib.Path('go').touch(); jobs.join(); assert list(records) == ['b']")


def test_durable_worker_ends_its_job_after_sigterm(project, tmp_path):
    project.run("enqueue('a', wait_for_file)")
    worker = project.worker()
    worker.hears("running")
    worker.signal(signal.SIGTERM)
    (tmp_path / "go").touch()
    worker.ends()
    project.run("assert wait('a') == ('finished', 'seen')")


def test_durable_jobs_drain_at_the_quota(tmp_path):
    with (
        Cluster(1, memory=True, options=("--queued-mb-max", "1")) as cluster,
        Programs(Group(cluster, "full").environment(), tmp_path) as start,
    ):
        project = Project(start)
        project.run("enqueue('a', len, bytes(1_100_000))")
        project.worker()
        project.run("assert wait('a') == ('finished', 1_100_000)")


def recipe_with(words):
    (recipe,) = [found["text"] for found in blocks(ROOT / "docs" / "recipes.md", "python") if words in found["text"]]
    return recipe


@pytest.mark.parametrize("removal", ["queue.Queue(name='cleanup').clear()", "threading.delete('cleanup')"])
def test_periodic_job_runs_again_after_its_run_was_removed(start, removal):
    recipe = recipe_with('name="cleanup"')
    start(recipe).ends(says=("run 1",))
    start(removal).ends()
    both = [start(recipe) for _ in range(2)]
    assert {program.hears() for program in both} == {"run 1", "run 2"}


def test_time_limit_fires_inside_c_code(start):
    recipe = recipe_with('name="slow jobs"').replace("time.sleep(seconds)", "sum(range(10**18))")
    start(recipe, "work").ends(1, complains="Timeout")
    start(recipe, "report").ends(says=("failed: 3600",))


def kill_worker_at(start, recipe, statement):
    """Puts the recipe's jobs, and kills a worker when it first comes to that statement."""
    assert statement in recipe
    start(recipe, "put").ends()
    worker = start(recipe.replace(statement, f"say('working'); told(); {statement}"), "work")
    worker.hears("working")
    worker.kill()


def test_jobs_of_one_key_stay_in_order_after_worker_is_killed(start):
    recipe = recipe_with('name="accounts with jobs"')
    kill_worker_at(start, recipe, "print(account, job)")
    worker = start(recipe, "work")
    printed = [worker.hears() for _ in range(3)]
    worker.ends()
    assert [line for line in printed if line != "bob deposit"] == ["ann deposit", "ann withdraw"]


def test_retried_job_of_a_key_runs_when_the_key_is_put_again(start):
    recipe = recipe_with('name="accounts with jobs"')
    start(recipe, "put").ends()
    failing = recipe.replace("print(account, job)", "assert account != 'bob'")
    start(failing.replace("suppress(Empty), accounts", "suppress(Empty, AssertionError), accounts"), "work").ends()
    start("queue.Queue(name='jobs of bob').retry_failed(); queue.Queue(name='accounts with jobs').put('bob')").ends()
    start(recipe, "work").ends(says=("bob deposit",))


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
    failing = recipe.replace("...", "assert number != 3").replace("suppress(Empty)", "suppress(Empty, AssertionError)")
    start(failing, "work").ends()
    start("assert queue.Queue(name='reports').empty(); queue.Queue(name='parts').retry_failed()").ends()
    start(recipe, "work").ends()
    start(recipe, "report").ends(says=("report of March",))


def test_postponed_job_runs_once_after_worker_is_killed(start):
    recipe = recipe_with('name="postponed uploads"')
    kill_worker_at(start, recipe, "t.put(postponed,")
    start(recipe, "work").ends(says=("uploading cat.jpg after 5 tries",))


def test_postponed_job_that_is_always_due_does_not_starve_new_jobs(start):
    recipe = recipe_with('name="postponed uploads"').replace("delay=0.1", "delay=0")
    start(recipe, "put").ends()
    worker = start(recipe.replace("tries < 5", "picture == 'cat.jpg'"), "work")
    start(recipe.replace("cat.jpg", "dog.jpg"), "put", script="producer").ends()
    worker.hears("uploading dog.jpg after 0 tries")


def test_postponed_job_is_not_starved_by_new_jobs(start):
    recipe = recipe_with('name="postponed uploads"').replace("maxsize=1", "maxsize=9")
    start("queue.Queue(9, name='uploads').put_many([('new', 5)] * 9)").ends()
    start("queue.Queue(name='postponed uploads').put(('old', 5))").ends()
    worker = start(recipe, "work")
    assert "uploading old after 5 tries" in [worker.hears() for _ in range(2)]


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


def test_new_tenant_counts_from_turn_being_served_after_worker_is_killed(start):
    recipe = recipe_with('name="jobs by turn"')
    kill_worker_at(start, recipe, 'print("turn"')
    start(recipe.replace('"ann"', '"eve"').replace(', ("bob", "d")', ""), "put").ends()
    worker = start(recipe, "work")
    printed = [worker.hears().removeprefix("turn ") for _ in range(7)]
    worker.ends()
    printed.remove("1 ann a")  # when it runs depends on its retry delay
    assert printed == ["1 bob d", "2 ann b", "2 eve a", "3 ann c", "3 eve b", "4 eve c"]


def test_retry_of_old_job_does_not_turn_back_the_turn_being_served(start):
    recipe = recipe_with('name="jobs by turn"')
    start("threading.Value(68, name='turn being served').value").ends()
    start("queue.PriorityQueue(name='jobs by turn').put((3, 'ann', 'retried'))").ends()
    start(recipe, "work").ends(says=("turn 3 ann retried",))
    start("assert threading.Value(0, name='turn being served').value == 68").ends()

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

# SPDX-License-Identifier: Apache-2.0
"""The fixtures and marks that the plugin gives to tests. Each test here starts its own pytest run."""

import pytest

from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")


USERS = """
import subprocess, sys
from dthreading import queue
from dthreading.objects import left, named, replicated
from dthreading.objects.ready import Counter

@replicated
class Visitors:
    def __init__(self):
        self.names = []
    def come(self, name):
        self.names.append(name)
        return len(self.names)
    @left
    def _go(self, who):
        self.names.clear()

def test_gets_an_item_and_says_no_more_of_it():
    jobs = queue.Queue(name="jobs")
    jobs.put("a")
    assert jobs.get() == "a"

@pytest.mark.parametrize("time", range(2))
def test_has_objects_of_its_own(dthreading_group, time):
    dthreading_group.kill("r2")
    assert named("visitors", Visitors).come("Ada") == 1

def test_starts_a_program_with_objects():
    text = "from dthreading.objects import named, ready; named('n', ready.Counter).add()"
    subprocess.run([sys.executable, "-c", text], check=True)
    assert named("n", Counter).add() == 2
"""


def test_typical_user_tests_pass_without_setup_or_xdist(pytester: pytest.Pytester) -> None:
    """Most tests never call `task_done`, no operator adds their classes, and few projects have pytest-xdist."""
    run(pytester, USERS, "--dthreading=3", "-p", "no:xdist", passed=4)


CHANGES = """
def names(group):
    assert all(replica.alive for replica in group.replicas)
    return " ".join(replica.name for replica in group.replicas)

def test_grows_and_replaces(dthreading_group):
    dthreading_group.grow(1)
    dthreading_group.replace("r2")
    dthreading_group.slow_disk("r1", 0.01)

def test_asks_late_and_freezes(request):
    group = request.getfixturevalue("dthreading_group")
    assert names(group) == "r1 r2 r3"
    assert not list(group.directory.glob("*.delay"))
    group.pause()

def test_has_no_fixture():
    assert not dthreading.Lock(name="orders").locked()

def test_ruins_it(dthreading_group):
    dthreading_group.kill()
    for replica in dthreading_group.replicas:
        for file in replica.data.rglob("*"):
            if file.is_file():
                file.write_text("rot")

@pytest.fixture(scope="class")
def five(dthreading_group):
    dthreading_group.grow(2)

@pytest.mark.usefixtures("five")
class TestWithFive:
    @pytest.mark.parametrize("time", range(2))
    def test_has_them(self, dthreading_group, time):
        assert names(dthreading_group) == "r1 r2 r3 r4 r5"

def test_is_as_at_first(dthreading_group):
    assert names(dthreading_group) == "r1 r2 r3"
    with dthreading.Lock(name="orders"):
        dthreading_group.kill("r1")
"""


@pytest.mark.deep
def test_group_changes_are_undone_after_each_test(pytester: pytest.Pytester) -> None:
    run(pytester, CHANGES, "--dthreading=3", passed=7)


MARKED = """
@pytest.mark.nemesis("kill-leader")
def test_has_no_group():
    pass

@pytest.mark.nemisis("kill-leader")
def test_is_misspelt():
    pass

@pytest.mark.nightly
def test_has_a_mark_of_its_own():
    pass
"""


def test_nemesis_mark_errors_without_group_or_when_misspelled(pytester: pytest.Pytester) -> None:
    said = run(pytester, MARKED, passed=1, errors=2)
    assert "this test needs a group" in said
    assert "the mark nemisis does nothing: did you mean nemesis?" in said


def test_project_may_register_its_own_nemesis_marks(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nmarkers =\n  nemesis: ours\n  nemisis(kind): ours, too")
    run(pytester, MARKED, passed=3)

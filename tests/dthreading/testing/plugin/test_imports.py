# SPDX-License-Identifier: Apache-2.0
"""What modules do to shared objects at import is repeated for each test."""

import pytest

from dthreading.testing.groups import Group
from dthreading.testing.groups.replicas import READY_S
from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")


IMPORTED = """
from dthreading.objects import named, ready
from shop import is_open

jobs = dthreading.queue.Queue()
with dthreading.Lock(name="setting up"):
    jobs.put("sweep")
permits = dthreading.Semaphore(0, name="permits")
permits.release(2)
named("visits", ready.Counter).add()

@pytest.fixture(scope="module")
def unrelated():
    pass

@pytest.mark.parametrize("time", range(2))
def test_finds_it_as_it_was_left(unrelated, time):
    assert is_open.is_set()
    assert jobs.get_nowait() == "sweep" and jobs.empty()
    assert [permits.acquire(blocking=False) for _ in range(3)] == [True, True, False]
    permits.release(2)
    assert named("visits", ready.Counter).add() == 2
    is_open.clear()
"""


def test_objects_created_at_import_are_fresh_in_each_test(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also those of a `conftest.py`, which is imported before the run has its group."""
    with Group(1) as elsewhere:
        for name, value in elsewhere.environment().items():
            monkeypatch.setenv(name, value)
        monkeypatch.setenv("DTHREADING_LEASE", str(READY_S))  # for so long a call waits for the run's group to start
        pytester.makepyfile(shop="import dthreading\nis_open = dthreading.Event(name='open')\nis_open.set()")
        pytester.makeconftest("import shop")
        run(pytester, IMPORTED, "--dthreading=1", passed=2)


def test_lock_acquired_at_import_is_held_in_all_tests(pytester: pytest.Pytester) -> None:
    text = """
only_one = dthreading.Lock(name="only one")
only_one.acquire()

@pytest.mark.parametrize("time", range(2))
def test_has_it(time):
    assert only_one.fence and only_one.locked()
"""
    run(pytester, text, "--dthreading=1", passed=2)


def test_fixture_of_the_session_finds_the_objects_of_the_imports(pytester: pytest.Pytester) -> None:
    """The session's node has an empty id, and a namespace that ends with a space would be refused."""
    text = """
dthreading.Event(name="open").set()

@pytest.fixture(scope="session")
def is_open():
    return dthreading.Event(name="open").is_set()

def test_it(is_open):
    assert is_open
"""
    run(pytester, text, "--dthreading=1", passed=1)

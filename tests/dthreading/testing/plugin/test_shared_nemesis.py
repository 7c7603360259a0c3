# SPDX-License-Identifier: Apache-2.0
"""The nemesis of a test that all workers run."""

import re

import pytest

from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")

EACH = ("--dthreading=1", "--dist=each", "--tx=2*popen")

COMMON = """
from pathlib import Path

first = os.environ["PYTEST_XDIST_WORKER"] != "gw1"
often = pytest.mark.nemesis("slow-disk", every=0.05, lasts=0)

def until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)

def wait_for_faults(group):
    before = len(group.deeds)
    until(lambda: len(group.deeds) > before + 2)

@pytest.fixture
def first_leaves(request, worker_barrier):
    # After a call of this function, the first worker returns, and the second finds it in its teardown.
    mark = Path(request.node.name)
    yield lambda: (worker_barrier.wait(), first or until(mark.exists))
    mark.touch()
"""

GO_ON = """
@often
def test_first_returns_early(dthreading_group, first_leaves):
    first_leaves()
    if not first:
        wait_for_faults(dthreading_group)
        Path("second is done").touch()

def test_next_begins_after_faults():
    assert Path("second is done").exists()

@often
@pytest.mark.skipif(first, reason="not here")
def test_first_skips(dthreading_group):
    wait_for_faults(dthreading_group)

@often
def test_first_dies(dthreading_group):
    if first:
        os._exit(1)
    wait_for_faults(dthreading_group)

@often
def test_first_is_replaced(dthreading_group):
    wait_for_faults(dthreading_group)

def test_replacement_has_machines(machines):
    assert first

@pytest.mark.nemesis("pause", "slow-disk", every=3600, lasts=0, seed=1)
def test_ends_early():
    pass
"""


def test_faults_go_on_while_any_worker_runs_test(pytester: pytest.Pytester) -> None:
    said = run(pytester, COMMON + GO_ON, *EACH, passed=11, failed=1, skipped=2)
    assert "crashed while running 'test_it.py::test_first_dies'" in said
    assert re.findall(r"::(\S+) has passed, but (.*)", said) == [
        ("test_ends_early", "it ended before its nemesis had struck with slow-disk")
    ]


BREAKS_ON_REQUEST = """
from pathlib import Path
from dthreading.testing.groups import Group

def slow_disk(self, replica, seconds):
    if Path("break").exists():
        Path("break").rename("broken")
        raise OSError("no such disk")

Group.slow_disk = slow_disk
"""

FAILURES = """
@often
def test_nemesis_breaks_after_first_has_returned(first_leaves):
    first_leaves()
    if not first:
        Path("break").touch()
        until(Path("broken").exists)

@often
def test_fails_by_itself():
    assert first

def test_acts_on_group(dthreading_group):
    if first:
        dthreading_group.heal()
        Path("healed").touch()
        until(Path("reported").exists)

@pytest.fixture
def reported():
    yield
    Path("reported").touch()

def test_fails_meanwhile(reported):
    until(Path("healed").exists)
    assert first
"""


def test_error_of_nemesis_reaches_every_worker_and_report_shows_own_faults(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(BREAKS_ON_REQUEST)
    said = run(pytester, COMMON + FAILURES, *EACH, passed=5, failed=3, errors=1)
    assert len(re.findall("(?m)^E +RuntimeError: no such disk", said)) == 2
    assert " strikes of slow-disk (seed " in said
    assert "What was done to the group" not in said.partition("_ test_fails_meanwhile _")[2]


SHORT_WAIT = """
from dthreading.testing.plugin import lockstep as parties

parties.LATE_S = 0
"""

TAKE_TURNS = """
@pytest.fixture(scope="module")
def database():
    with dthreading.Lock(name="database"):
        yield

@often
def test_with_faults(database):
    pass

def test_without_faults(database):
    pass
"""


def test_worker_goes_on_if_another_waits_for_its_module_fixture(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(SHORT_WAIT)
    run(pytester, COMMON + TAKE_TURNS, *EACH, passed=4)


TAKE_OVER = """
import contextlib

@pytest.fixture(scope="module")
def lock():
    lock = dthreading.Lock(name="database")
    lock.locked()  # so that both workers use the module's namespace
    with lock if first else contextlib.nullcontext():
        yield lock

@often
def test_with_faults(lock, worker_barrier):
    worker_barrier.wait()
    if not first:
        with lock.within(60):
            pass

def test_without_faults(lock):
    pass
"""


def test_worker_goes_on_if_body_of_another_waits_for_its_module_fixture(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(SHORT_WAIT)
    run(pytester, COMMON + TAKE_OVER, *EACH, passed=4)


SHORT_LIMIT = """
from dthreading.testing.plugin import group_server as shared_nemesis

shared_nemesis.LIMIT_S = 0
"""

OUTSIDE_THE_GROUP = """
@pytest.fixture(scope="module")
def database():
    yield
    if first:
        Path("free").touch()  # as the release of a file lock would

@often
def test_with_faults(database, worker_barrier):
    worker_barrier.wait()
    if not first:
        until(Path("free").exists)

def test_without_faults(database):
    pass
"""


def test_worker_goes_on_if_its_module_fixture_holds_something_outside_the_group(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(SHORT_WAIT + SHORT_LIMIT)
    run(pytester, COMMON + OUTSIDE_THE_GROUP, *EACH, passed=4)


REPLICA_IS_BEHIND = """
from dthreading.testing.plugin import leftovers

@often
def test_releases():
    list_sessions = leftovers._list_sessions
    with dthreading.Lock(name=f"lock of {os.getpid()}"):
        outdated = [list_sessions(None)] * 3
    leftovers.CLEAN_UP_S = 0
    leftovers._list_sessions = lambda client: outdated.pop() if outdated else list_sessions(client)
"""


def test_release_that_faults_have_delayed_is_no_leftover(pytester: pytest.Pytester) -> None:
    run(pytester, COMMON + REPLICA_IS_BEHIND, *EACH, passed=2)

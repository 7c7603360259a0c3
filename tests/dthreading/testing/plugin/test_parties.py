# SPDX-License-Identifier: Apache-2.0
"""Workers that all run the same tests (`--dist=each`): which test each is in, and which have left it."""

import pytest

from dthreading.testing.plugin.lockstep import Departure, WorkerProgress
from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")


TOGETHER = """
def test_meet(worker_barrier, dthreading_group):
    together = dthreading.Semaphore(0, name="together")
    worker_barrier.wait()
    if os.environ["PYTEST_XDIST_WORKER"] == "gw0":
        dthreading_group.restart("r1")
        together.release()
    else:
        together.acquire()
    worker_barrier.wait()
"""


def test_workers_run_same_test_together(pytester: pytest.Pytester) -> None:
    """A misspelled nemesis fails the test on all workers, although only one runs the nemesis."""
    mistaken = '\n@pytest.mark.nemesis("kill-leeder")\ndef test_mistaken(): pass\n'
    said = run(pytester, TOGETHER + mistaken, "--dthreading=1", "--dist=each", "--tx=2*popen", passed=2, failed=2)
    assert "unknown fault kill-leeder: the nemesis knows kill-leader, " in said


FAILING = """
first = os.environ.get("PYTEST_XDIST_WORKER") == "gw0"

@pytest.fixture
def broken():
    assert not first

def test_fails(worker_barrier):
    assert not first
    worker_barrier.wait()

def test_has_a_broken_fixture(broken, worker_barrier):
    worker_barrier.wait()

@pytest.mark.skipif(first, reason="not here")
def test_is_skipped(worker_barrier):
    worker_barrier.wait()

def test_was_to_set_an_event():
    assert not first
    dthreading.Event(name="done").wait()

def test_is_slower_on_one(dthreading_group):
    pass

def test_meets_all_the_same(worker_barrier, dthreading_group):
    worker_barrier.wait()

def test_dies(worker_barrier):
    if first:
        os._exit(1)
    worker_barrier.wait()
"""


def test_failed_worker_breaks_barrier_for_waiting_workers(pytester: pytest.Pytester) -> None:
    said = run(
        pytester, FAILING, "--dthreading=1", "--dist=each", "--tx=2*popen", passed=4, failed=8, errors=1, skipped=1
    )
    assert "BrokenBarrierError: this test waits for Barrier worker_barrier, and the worker gw0 has failed it" in said
    assert "this test waits for Event done, and the worker gw0 has failed it" in said
    assert "the worker gw0 has left it" in said
    assert "the worker gw0 has died in it" in said
    assert "dthreading/_client" not in said, "our frames are hidden"


@pytest.fixture
def parties() -> WorkerProgress:
    """Two workers in the first attempt of test 3."""
    made = WorkerProgress()
    for worker in "gw0", "gw1":
        made.begin(worker, 3, 1)
    return made


def test_departures_list_only_other_workers_that_have_left_this_attempt(parties: WorkerProgress) -> None:
    assert parties.departures("gw1") == []
    parties.leave("gw0", "has failed it", True, 2)
    assert (parties.departures("gw0"), parties.departures("gw1")) == ([], [Departure("gw0", "has failed it", True, 2)])
    for worker in "gw0", "gw1":
        parties.begin(worker, 3, 2)
    assert parties.departures("gw1") == []


@pytest.mark.parametrize("died", [True, False])
def test_ended_worker_counts_as_failed_only_if_it_died_and_is_not_waited_for(
    parties: WorkerProgress, died: bool
) -> None:
    parties.end("gw0", died=died)
    assert [(other.worker, other.failed) for other in parties.departures("gw1")] == [("gw0", died)]
    parties.begin("gw1", 4, 1)
    parties.gather(4)

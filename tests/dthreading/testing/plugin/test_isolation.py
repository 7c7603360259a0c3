# SPDX-License-Identifier: Apache-2.0
"""Each test has its own objects and settings, and fails if it leaks a hold. Most tests here start a pytest run."""

import os
import re
import socket
import subprocess

import pytest

from dthreading.testing.plugin import leftovers
from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")


SETTINGS = """
from dthreading._client.settings import config

def lost(_): pass
dthreading.configure(patience=7, on_lost=lost)

def test_changes_them():
    dthreading.configure(lease=20)

def test_has_those_of_the_project():
    assert (config.current().lease, config.current().patience, config.current().on_lost) == (30, 7, lost)
    with pytest.raises(dthreading.errors.AmbiguousName), dthreading.Lock():
        pass
    with dthreading.Lock(name="without the certificate of the real group"):
        pass
"""


def test_project_settings_apply_in_tests(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"NAMING": "strict", "LEASE": "30", "TLS_CERT": "production.pem"}.items():
        monkeypatch.setenv(f"DTHREADING_{name}", value)
    run(pytester, SETTINGS, "--dthreading=1", passed=2)


FORGETFUL = """
import subprocess, sys

lock, permits = dthreading.Lock(name="lock"), dthreading.Semaphore(2, name="permits")
jobs = dthreading.queue.Queue(name="jobs", redeliver=True)
prices = dthreading.ReadWriteLock(name="prices")
children = []

@pytest.fixture(scope="class")
def holding():
    with dthreading.Lock(name="of the fixture") as _:
        yield

@pytest.mark.usefixtures("holding")
class TestBesideAFixtureThatHoldsALock:
    @pytest.mark.parametrize("time", range(2))
    def test_forgets(self, time):
        assert lock.acquire(False) and permits.acquire(False) and permits.acquire(False)
        assert prices.writer.acquire(False) and prices.reader.acquire(False)
        deep = dthreading.RLock(name="deep")
        thread = threading.Thread(target=lambda: deep.acquire() and deep.acquire())
        thread.start()
        thread.join()

    def test_leaves_a_program(self):
        text = "import dthreading; dthreading.Lock(name='lock').acquire(); print(flush=True); input()"
        children.append(subprocess.Popen([sys.executable, "-c", text], stdin=-1, stdout=-1))
        children[0].stdout.readline()

    def test_finds_all_free(self):
        assert dthreading.Lock(name="of the fixture").locked()
        with lock, permits, permits, dthreading.RLock(name="deep"), prices.writer:
            children[0].communicate(b"\\n")

@pytest.fixture(scope="class")
def stocked():
    jobs.put("sweep")

@pytest.mark.usefixtures("stocked")
class TestBesideAFixtureThatHoldsNothing:
    def test_forgets_an_item(self):
        jobs.get()

    def test_finds_it_again(self):
        assert jobs.get() == "sweep"
        jobs.task_done()
"""


def test_leaked_holds_are_released_in_shared_namespace(pytester: pytest.Pytester) -> None:
    run(pytester, FORGETFUL, "--dthreading=1", passed=6, errors=4)


APART = """
orders = dthreading.Lock()

private = (lambda: [dthreading.Lock()])()

def test_takes_it():
    assert private[0].acquire() and private[0].fence
    private[0].release()
    orders.acquire()

def test_finds_it_free():
    assert private[0].acquire() and private[0].fence
    private[0].release()
    assert not orders.locked()
    with orders:
        pass

def test_has_a_thread_that_waits_for_ever():
    door = dthreading.Condition(name="door")
    def wait():
        with door:
            entered.set()
            door.wait()
    entered = threading.Event()
    threading.Thread(target=wait, daemon=True).start()
    entered.wait()
    with door:  # it has let go of the lock, so it waits
        pass

def test_takes_an_item_as_programs_do_that_never_join():
    jobs = dthreading.queue.Queue(name="jobs")
    jobs.put("one")
    assert jobs.get() == "one"

def test_leaves_an_item_that_would_come_back():
    jobs = dthreading.queue.Queue(name="jobs", redeliver=True)
    jobs.put("one")
    assert jobs.get() == "one"

@pytest.fixture(scope="module")
def taken():
    permits = dthreading.Semaphore(1, name="shared by two")
    permits.acquire()
    yield permits
    permits.release()

def test_is_outlived_by_a_fixture(taken):
    assert not taken.acquire(blocking=False)

def test_finds_what_that_fixture_has(taken):
    assert not dthreading.Semaphore(1, name="shared by two").acquire(blocking=False)

@pytest.mark.leaves_locks
def test_leaves_it_on_purpose():
    dthreading.Lock(name="left").acquire()

def test_harms_the_group(dthreading_group):
    leader = dthreading_group.wait_until_ready()
    dthreading_group.kill(leader)
    with dthreading.Lock(name="after the kill"):
        assert dthreading_group.leader() is not leader
    assert not leader.alive

def test_finds_it_whole_and_fails(dthreading_group):
    dthreading_group.restart("r1")
    assert not all(replica.alive for replica in dthreading_group.replicas)

def test_needs_links(dthreading_group):
    dthreading_group.partition([["r1"], ["r2", "r3"]])

def test_has_the_barrier_for_itself(worker_barrier, worker_lock, unused_name):
    with worker_lock, dthreading.Lock(name=unused_name):
        worker_barrier.wait()
"""


def test_tests_are_isolated_and_leaks_are_reported(pytester: pytest.Pytester) -> None:
    said = run(pytester, APART, "-rs", "--dthreading=3", passed=10, failed=1, errors=3, skipped=1)
    assert "this test still holds Lock test_it.orders, since test_it.py:12 in test_takes_it" in said
    assert "this test still waits for Condition door, since " in said
    assert "this test still has an item of Queue jobs without task_done(), since " in said
    assert "PytestUnhandledThreadExceptionWarning" not in said, "it would fail the next test where warnings are errors"
    assert re.search("SKIPPED .* these replicas share one machine", said)
    assert re.search(r"Log of the replica r1 -+\n(.* replica \d+: .*\n)*.* replica \d+: stopping", said)
    assert re.search("What was done to the group -+\nstop r1, start r1\n", said)
    assert "linked to replica" not in said
    assert "entries are hidden" not in said


def test_own_lost_session_is_not_mistaken_for_child_process() -> None:
    """The group may still list a session that this process has lost."""
    label = f"test_it.py {socket.gethostname()}"
    assert not leftovers._is_descendant(f"{label}:{os.getpid()}")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert leftovers._is_descendant(f"{label}:{child.pid}")

# SPDX-License-Identifier: Apache-2.0
"""The plugin isolates tests and never passes one that did not run. Each test here starts its own pytest run."""

from __future__ import annotations

import pytest

from dthreading.testing.groups import Group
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


SETTINGS = """
from dthreading import config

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
    assert "the mark nemisis does nothing: is it to be nemesis?" in said


def test_project_may_register_its_own_nemesis_marks(pytester: pytest.Pytester) -> None:
    pytester.makeini("[pytest]\nmarkers =\n  nemesis: ours\n  nemisis(kind): ours, too")
    run(pytester, MARKED, passed=3)


@pytest.mark.parametrize("fault", ["partition-leader", "replace-member"])
def test_run_fails_when_requested_faults_are_unavailable(pytester: pytest.Pytester, fault: str) -> None:
    """Whichever of them chance would choose first."""
    text = f"@pytest.mark.nemesis('pause', {fault!r})\ndef test_it(): pass"
    assert "no test has run" in run(pytester, text, "--dthreading=1", status=1, skipped=1)


SLOW_TO_SPEAK = """
from dthreading.testing.machines import real_hosts
say = real_hosts._send
real_hosts._send = lambda process, line: (process.wait(), say(process, line))
"""


def test_run_fails_when_ssh_host_is_unreachable(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its ssh has ended before a word is said to it."""
    pytester.makeconftest(SLOW_TO_SPEAK)
    pytester.makefile("", ssh="#!/bin/sh\nexit 255").chmod(0o755)
    monkeypatch.setenv("PATH", str(pytester.path), prepend=":")
    pytester.makefile(".toml", hosts='[a]\nssh = "a.invalid"\naddress = "127.0.0.1"')
    said = run(pytester, "def test_it(): pass", "--dthreading=1", "--machines=hosts.toml", status=1, skipped=1)
    assert "1 skipped, since a cannot be used" in said

# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin, end to end: most of these tests start their own pytest run."""

from __future__ import annotations

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from dthreading.testing.plugin import isolation
from tests.pytest_runs import WAIT_S, require_machines, run
from tests.system.programs import until

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")

ROOT = Path(__file__).resolve().parents[4]

APART = """
orders = dthreading.Lock()

private = [dthreading.Lock()]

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
    """Most never call `task_done`, no operator stands by to bring a test's classes, and few have pytest-xdist."""
    run(pytester, USERS, "--dthreading=3", "-p", "no:xdist", passed=4)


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
    """Its session had ended, and the group did not know it yet."""
    label = f"test_it.py {socket.gethostname()}"
    assert not isolation._is_descendant(f"{label}:{os.getpid()}")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert isolation._is_descendant(f"{label}:{child.pid}")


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
    """A mistake in it is one of all, though one of them alone has the nemesis."""
    mistaken = '\n@pytest.mark.nemesis("kill-leeder")\ndef test_mistaken(): pass\n'
    said = run(pytester, TOGETHER + mistaken, "--dthreading=1", "--dist=each", "--tx=2*popen", passed=2, failed=2)
    assert "which nemesis? kill-leeder is not among kill-leader, " in said


def test_workers_killing_leader_do_not_destroy_majority(pytester: pytest.Pytester) -> None:
    """Each kills the leader that it finds; all that wait would wait for ever, without a word."""
    killing = """
def test_kills(dthreading_group, worker_barrier):
    worker_barrier.wait()  # a worker that comes when the other one has gone finds the group whole
    with dthreading.Lock(name="orders"):
        dthreading_group.kill(dthreading_group.wait_until_ready())
"""
    said = run(pytester, killing, "--dthreading=3", "--dist=each", "--tx=2*popen", passed=1, failed=1)
    assert "no majority would be left, since another worker has ended r" in said


SPREAD = """
def test_would_wait_for_ever(worker_barrier):
    pass

@pytest.mark.parametrize("number", range(4))
def test_shares_a_lock(worker_lock, number):
    with worker_lock:
        with open("alone", "x"):
            time.sleep(0.05)
        os.remove("alone")

def test_kills_its_worker():
    if not os.path.exists("killed"):
        open("killed", "w").close()
        os._exit(1)

@pytest.mark.parametrize("number", range(4))
def test_goes_on_in_another(worker_lock, dthreading_group, number):
    with worker_lock:
        assert dthreading_group.wait_until_ready().alive
"""


@pytest.mark.parametrize(
    ("mode", "passed"),
    [
        ("load", 8),
        pytest.param("loadfile", 9, marks=pytest.mark.deep),
        pytest.param("worksteal", 8, marks=pytest.mark.deep),
    ],
)
def test_xdist_distributes_tests_and_replaces_crashed_worker(pytester: pytest.Pytester, mode: str, passed: int) -> None:
    """With `loadfile` the replaced worker begins with the test that killed the first one."""
    said = run(pytester, SPREAD, "--dthreading=1", "-n2", f"--dist={mode}", passed=passed, failed=1, errors=1)
    assert f"with --dist={mode} one worker runs this test and would wait for the others for ever" in said


def test_each_worker_gets_its_own_machine(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    """The example of the page."""
    require_machines()
    page = (ROOT / "docs" / "testing.md").read_text(encoding="utf-8")
    (example,) = re.findall(r"^```python\n(import socket\n.*?)^```$", page, re.MULTILINE | re.DOTALL)
    monkeypatch.setenv("DTHREADING_LEASE", "2")
    run(pytester, example, "--dthreading=3", "--machines=2", passed=2)


def test_unavailable_machines_skip_tests_and_fail_run(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(pytester.path))  # has no nsenter
    said = run(pytester, "def test_it():\n    raise RuntimeError", "--machines=2", status=1, skipped=1)
    assert "dthreading: 1 skipped, since machines in namespaces need " in said


STAYS = """
def test_stays(dthreading_group):
    dthreading_group.pause()
    dthreading_group.grow
    with open("here", "w") as file:
        file.write(os.environ["DTHREADING_SECRET_FILE"])
    time.sleep(600)
"""


@pytest.mark.parametrize(
    ("number", "options"),
    [
        (signal.SIGINT, ()),
        (signal.SIGKILL, ("-n1",)),
        pytest.param(signal.SIGINT, ("--machines=1",), marks=pytest.mark.deep),
        pytest.param(signal.SIGKILL, ("--machines=1",), marks=pytest.mark.deep),
    ],
)
def test_terminated_run_leaves_nothing_behind(pytester: pytest.Pytester, number: int, options: tuple[str, ...]) -> None:
    if "--machines=1" in options:
        require_machines()
    pytester.makepyfile(test_it="import os, time\n" + STAYS)
    here = pytester.path / "here"
    with subprocess.Popen([sys.executable, "-m", "pytest", "--dthreading=1", *options], cwd=pytester.path) as program:
        until(lambda: here.exists() and here.read_text(), WAIT_S)
        folder = Path(here.read_text()).parent
        assert processes_with(str(folder))
        program.send_signal(number)
    until(lambda: not processes_with(str(folder)) and not folder.exists())


def processes_with(word: str) -> list[str]:
    """The processes that run with that word in their command line."""
    done = subprocess.run(["ps", "-A", "-ww", "-o", "pid=,stat=,args="], capture_output=True, text=True, check=True)
    return [line for line in done.stdout.splitlines() if word in line and line.split()[1][0] != "Z"]


SILENT = """
import sys

def test_is_not_loaded():
    assert not [name for name in sys.modules if name.startswith(("dthreading.", "replicas"))]

def test_says_what_to_do(dthreading_group):
    pass
"""


def test_plugin_is_inactive_unless_enabled(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(SILENT)
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["this test needs a group: run pytest with --dthreading=3, or add that to addopts"])


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--dthreading=2"], "--dthreading=2: a group has 1, 3, 5 or 7 replicas"),
        (["--machines=0"], "--machines=0: say how many, or name a TOML file with hosts"),
        (["--machines=2", "-n2"], "--machines says where the workers run, so it goes without -n and --tx"),
        (["--machines=2", "-pno:xdist"], "--machines needs pytest-xdist"),
    ],
)
def test_invalid_options_are_usage_errors(pytester: pytest.Pytester, options: list[str], message: str) -> None:
    result = pytester.runpytest_subprocess(*options)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    assert message in result.stderr.str()

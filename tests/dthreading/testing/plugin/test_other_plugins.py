# SPDX-License-Identifier: Apache-2.0
"""Compatibility with common pytest plugins and libraries, using the real ones, all installed together."""

import os
import sys
from pathlib import Path

import pytest

from tests.pytest_runs import require_machines, run

pytest_plugins = ["pytester"]

PLUGINS = Path(sys.prefix) / "pytest-plugins"
OLD_XDIST = Path(sys.prefix) / "old-xdist"
IN_ORDER = "-pno:randomly"
TWO_MACHINES = ("--dthreading=1", "--machines=2", IN_ORDER)


@pytest.fixture(autouse=True)
def _installed(outside: None, monkeypatch: pytest.MonkeyPatch) -> None:
    if not PLUGINS.exists():
        pytest.skip(f"`make` installs tests/dthreading/testing/plugin/plugins.txt into {PLUGINS}")
    monkeypatch.setenv("PYTHONPATH", str(PLUGINS), prepend=os.pathsep)


AGAIN = """
tries = []

@pytest.mark.flaky(reruns=1)
def test_is_tried_again(worker_barrier, dthreading_group):
    tries.append(None)
    seen = dthreading.Event(name=f"seen by {os.getpid()}")
    assert not seen.is_set()
    seen.set()
    assert len(tries) == 2 or os.environ.get("PYTEST_XDIST_WORKER") == "m2"
    worker_barrier.wait()
"""


def test_rerunfailures_retries_with_fresh_state(pytester: pytest.Pytester) -> None:
    assert "1 rerun" in run(pytester, AGAIN, "--dthreading=1", passed=1)


def test_rerunfailures_retries_on_all_machines(pytester: pytest.Pytester) -> None:
    """That plugin uses loopback, and each machine has its own. A worker that was left waiting is rerun too."""
    require_machines()
    assert "2 rerun" in run(pytester, AGAIN, "--dthreading=1", "--machines=2", passed=2)


FORKED = """
orders = dthreading.Lock(name="orders")

def test_in_the_parent(dthreading_group):
    with orders:
        pass

@pytest.mark.forked
def test_restarts(dthreading_group):
    with orders:
        dthreading_group.restart("r1")
        assert dthreading_group.replicas[0].alive and orders.locked()

@pytest.mark.forked
def test_dies(dthreading_group, machines):
    machines("web").start("sleep", "3600")
    orders.acquire()
    dthreading_group.kill()
    os._exit(1)

@pytest.mark.forked
def test_forgets():
    orders.acquire()

def test_in_the_parent_again(dthreading_group):
    assert dthreading_group.replicas[0].alive and not orders.locked()
"""


def test_forked_tests_can_use_group(pytester: pytest.Pytester) -> None:
    said = run(pytester, FORKED, "--dthreading=1", IN_ORDER, passed=4, failed=1, errors=1)
    assert "this test still holds Lock orders" in said


HANGS = """
@pytest.mark.timeout(1, func_only=True)
def test_hangs(dthreading_group):
    dthreading_group.pause()
    dthreading.Lock(name="orders").acquire()

def test_goes_on():
    with dthreading.Lock(name="orders"):
        pass
"""


def test_pytest_timeout_interrupts_wait_and_group_is_restored(pytester: pytest.Pytester) -> None:
    assert "Timeout" in run(pytester, HANGS, "--dthreading=1", IN_ORDER, passed=1, failed=1)


SHUFFLED = """
import asyncio

@pytest.mark.asyncio(loop_scope="module")
@pytest.mark.parametrize("number", range(4))
async def test_has_names_of_its_own(number, worker_barrier):
    jobs = dthreading.queue.Queue(name=f"jobs of {os.getpid()}")
    await asyncio.to_thread(jobs.put, number)
    await asyncio.to_thread(worker_barrier.wait)
    assert jobs.qsize() == 1
"""


def test_asyncio_and_randomly_keep_tests_isolated_and_workers_in_step(pytester: pytest.Pytester) -> None:
    """A module-scoped event loop is a fixture that outlives tests but does not use the group."""
    said = run(pytester, SHUFFLED, "--dthreading=1", "--dist=each", "--tx=2*popen", passed=8)
    assert "Using --randomly-seed" in said


SHOP = """
import socket

def greet():
    if socket.gethostname() == "m1":
        return "first"
    if socket.gethostname() == "m2":
        return "second"
    return "program"
"""

COVERED = """
import shop

def test_worker():
    shop.greet()

def test_program(machines):
    assert machines("web").call(shop.greet) == "program"
"""


def test_pytest_cov_combines_coverage_of_workers_and_programs(pytester: pytest.Pytester) -> None:
    """With a `data_file`, pytest-cov would not find the data that a remote worker sends."""
    require_machines()
    # `sitecustomize` replaces coverage's .pth file, which has no effect in a folder on PYTHONPATH.
    pytester.makepyfile(shop=SHOP, sitecustomize="import coverage; coverage.process_startup()")
    (pytester.path / ".coveragerc").write_text("[run]\npatch = subprocess\ndata_file = measured/data")
    said = run(pytester, COVERED, *TWO_MACHINES, "--cov=shop", "--cov-fail-under=100", passed=3, skipped=1)
    assert "Total coverage: 100.00%" in said
    assert not list(pytester.path.glob(".coverage.*"))


NOTES_TIMER = """
from pathlib import Path

def pytest_timeout_set_timer(item):
    item.is_timed_after_program = Path("program has run").exists()
"""

ONE_IS_LATE = """
def test_program(machines):
    machines("web").run("sleep", "1")
    open("program has run", "w").close()

def test_group(dthreading_group, request):
    assert request.node.is_timed_after_program
"""


def test_pytest_timeout_starts_timer_after_wait_for_other_machines(pytester: pytest.Pytester) -> None:
    require_machines()
    pytester.makeconftest(NOTES_TIMER)
    run(pytester, ONE_IS_LATE, *TWO_MACHINES, "--timeout=200", passed=3, skipped=1)


OVERTAKES = """
def test_first(worker_id):
    while worker_id == "gw0" and not os.path.exists("overtaken"):
        time.sleep(0.05)

@pytest.mark.nemesis("kill")
def test_second():
    open("overtaken", "w").close()
"""


@pytest.mark.deep
def test_untimed_test_waits_for_nobody_if_hook_removes_nemesis(pytester: pytest.Pytester) -> None:
    pytester.makeconftest("def pytest_runtest_protocol(item): item.own_markers.clear()")
    run(pytester, OVERTAKES, "--dthreading=1", "--dist=each", "--tx=2*popen", IN_ORDER, passed=4)


PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}

USES_PROGRAMS = """
pytestmark = pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")

def test_programs(machines):
    web = machines("web")
    program = web.start("cat")
    program.send("hello")
    program.wait_for("hello")
    program.kill()
    program.send("too late")
    text = "x" * 1_000_000
    assert web.run("cat", input=text).stdout == text
    web.run("true", input=text)
    web.run("python", "-c", "import dthreading; dthreading.Event(name='open').set()")

def test_group(dthreading_group):
    assert dthreading_group.wait_until_ready().alive
"""

OVERDUE_WAITS = """
def test_overdue_waits(machines):
    machines.timeout = 0
    for _ in range(2):
        with pytest.raises(TimeoutError, match="machines.timeout"):
            dthreading.Event(name="never set").wait()
"""

UNLIMITED_WAITS = """
import eventlet

def wait_for_late_event(name):
    event = dthreading.Event(name=name)
    eventlet.spawn_after(1, event.set)
    return event.wait()

def test_waits_in_timeout_block_and_in_background(machines):
    machines.timeout = 0
    with eventlet.Timeout(200):
        assert wait_for_late_event("block")
    results = eventlet.Queue()
    eventlet.spawn_n(lambda: results.put(wait_for_late_event("background")))
    assert results.get()
"""

USES_OBJECTS = """
def test_workers_meet(worker_barrier):
    with dthreading.Lock(name="orders"):
        pass
    worker_barrier.wait()
"""


@pytest.mark.parametrize("library", PATCHES)
def test_green_threads_from_conftest_run_programs(pytester: pytest.Pytester, library: str) -> None:
    """Since pytest-forked is installed, the test's process also serves the group."""
    pytester.makeconftest(PATCHES[library])
    run(pytester, USES_PROGRAMS, "--dthreading=1", passed=2)


@pytest.mark.deep
@pytest.mark.parametrize("library", PATCHES)
def test_green_threads_from_conftest_work_on_two_machines(pytester: pytest.Pytester, library: str) -> None:
    require_machines()
    pytester.makeconftest(PATCHES[library])
    run(pytester, USES_PROGRAMS, *TWO_MACHINES, passed=3, skipped=1)


@pytest.mark.deep
@pytest.mark.parametrize("library", PATCHES)
def test_green_threads_from_early_plugin_use_shared_objects(pytester: pytest.Pytester, library: str) -> None:
    """It runs without pytest-rerunfailures, whose relay would keep gevent's loop from ever being empty."""
    require_machines()
    pytester.makepyfile(green=PATCHES[library])
    run(pytester, USES_PROGRAMS + USES_OBJECTS, *TWO_MACHINES, "-pgreen", "-pno:rerunfailures", passed=5, skipped=1)


@pytest.mark.deep
def test_machines_timeout_ends_wait_under_gevent(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(green=PATCHES["gevent"])
    run(pytester, OVERDUE_WAITS, "--dthreading=1", "-pgreen", passed=1)


@pytest.mark.deep
def test_machines_timeout_leaves_waits_alone_under_eventlet(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(green=PATCHES["eventlet"])
    run(pytester, UNLIMITED_WAITS, "--dthreading=1", "-pgreen", passed=1)


SLOW_SCHEDULER = """
import time

def pytest_runtest_logreport(report):
    if hasattr(report, "node") and report.when == "call":
        time.sleep(0.1)
"""

FORBIDS_SLEEP = """
from unittest import mock

@pytest.fixture(scope="session")
def sleep():
    with mock.patch("time.sleep") as sleep:
        yield sleep

@pytest.mark.parametrize("number", range(8))
def test_does_not_sleep(sleep, number):
    sleep.assert_not_called()
"""


@pytest.mark.deep
@pytest.mark.parametrize("library", PATCHES)
def test_green_worker_waits_for_tests_without_calling_mocked_sleep(pytester: pytest.Pytester, library: str) -> None:
    pytester.makeconftest(PATCHES[library] + SLOW_SCHEDULER)
    run(pytester, FORBIDS_SLEEP, "--dthreading=1", "-n1", passed=8)


@pytest.fixture
def old_xdist(monkeypatch: pytest.MonkeyPatch) -> None:
    if not OLD_XDIST.exists():
        pytest.skip(f"`make` installs pytest-xdist 3.6 into {OLD_XDIST}")
    monkeypatch.setenv("PYTHONPATH", str(OLD_XDIST), prepend=os.pathsep)


SENDS_TESTS_AFTER_WAIT = """
import os, time, {library} as library

if "PYTEST_XDIST_WORKER" in os.environ:
    library.sleep = lambda _: open("waiting", "w").close()

def pytest_xdist_node_collection_finished():
    while not os.path.exists("waiting"):
        time.sleep(0.05)
"""


@pytest.mark.deep
@pytest.mark.usefixtures("old_xdist")
@pytest.mark.parametrize("library", PATCHES)
def test_old_xdist_is_named_if_green_worker_cannot_wait(pytester: pytest.Pytester, library: str) -> None:
    pytester.makeconftest(PATCHES[library] + SENDS_TESTS_AFTER_WAIT.format(library=library))
    options = ("--dthreading=1", "-n1", "-pno:rerunfailures")
    said = run(pytester, "def test_it(): pass", *options, status=pytest.ExitCode.INTERRUPTED)
    assert f"under {library}, the workers need pytest-xdist 3.7 or later: pip install 'pytest-xdist>=3.7'" in said
    assert "INTERNALERROR" not in said


KEEPS_LOOP_BUSY = """
import gevent

def tick():
    while True:
        gevent.sleep(0.05)

gevent.spawn(tick)
"""


@pytest.mark.deep
@pytest.mark.usefixtures("old_xdist")
@pytest.mark.parametrize("conftest", ["", PATCHES["gevent"] + KEEPS_LOOP_BUSY], ids=["threads", "greenlet"])
def test_old_xdist_runs_tests_if_worker_can_wait(pytester: pytest.Pytester, conftest: str) -> None:
    pytester.makeconftest(conftest)
    run(pytester, "def test_it(): pass", "--dthreading=1", "-n1", "-pno:rerunfailures", passed=1)


UNDER_ASYNC_TIMEOUT = """
import async_timeout
import dthreading.asyncio as asyncio

def test_waits(machines):
    async def main():
        permits = asyncio.Semaphore(0, name="permits")
        async with async_timeout.timeout(200):
            asyncio.get_running_loop().call_later(0.5, permits.release)
            await permits.acquire()
        with pytest.raises(TimeoutError, match="machines.timeout"):
            async with async_timeout.timeout(None):
                await permits.acquire()

    assert not issubclass(async_timeout.Timeout, asyncio.Timeout)
    machines.timeout = 0
    asyncio.run(main())
"""


def test_async_timeout_with_deadline_replaces_machines_timeout(pytester: pytest.Pytester) -> None:
    require_machines()
    run(pytester, UNDER_ASYNC_TIMEOUT, *TWO_MACHINES, passed=1, skipped=1)


IDLES = """
def test_program(machines):
    web = machines("web")
    time.sleep(0.5)
    web.run("python", "-c", "import dthreading; dthreading.Event(name='open').set()")

def test_group(dthreading_group):
    time.sleep(0.5)
    assert dthreading_group.replicas[0].alive
"""


def test_default_socket_timeout_does_not_end_idle_connections(pytester: pytest.Pytester) -> None:
    """The sockets of pytest-rerunfailures would time out, with our plugin or without."""
    require_machines()
    pytester.makeconftest("import socket; socket.setdefaulttimeout(0.2)")
    run(pytester, IDLES, *TWO_MACHINES, "-pno:rerunfailures", passed=3, skipped=1)

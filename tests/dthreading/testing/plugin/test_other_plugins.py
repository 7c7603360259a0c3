# SPDX-License-Identifier: Apache-2.0
"""Compatibility with common pytest plugins, using the real ones, all installed together."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.pytest_runs import require_machines, run

pytest_plugins = ["pytester"]

PLUGINS = Path(sys.prefix) / "pytest-plugins"
IN_ORDER = "-pno:randomly"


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

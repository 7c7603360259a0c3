# SPDX-License-Identifier: Apache-2.0
"""The test `Resource`: it rejects outdated fences, and detects lost updates when fences are not used."""

import multiprocessing
import os
import subprocess
import sys
from pathlib import Path

import pytest

from dthreading.testing.resource import Outdated, Resource

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def store(tmp_path: Path) -> Resource:
    return Resource(tmp_path / "balance", 100)


def test_write_with_outdated_fence_raises(store: Resource) -> None:
    assert store.read(5, who="a") == 100
    assert store.read(6, who="b") == 100  # from here on nobody with 5 may write, though b has written nothing yet
    with pytest.raises(Outdated, match="balance: fence 5 is out of date, since fence 6 has been seen"):
        store.write(90, 5, who="a")
    store.write(120, 6, who="b")
    assert (store.read(), store.writes, store.refused) == (120, 1, 1)
    store.check()


def test_check_detects_lost_update_without_fences(store: Resource) -> None:
    for who in "ab":
        assert store.read(who=who) == 100
    store.write(110, who="a")
    store.write(120, who="b")
    with pytest.raises(AssertionError, match="b wrote 120 over 110 of a, which it had never seen"):
        store.check()


def test_check_detects_lost_update_after_unfenced_read(store: Resource) -> None:
    assert store.read(who="b") == 100
    store.write(110, 5, who="a")
    store.write(120, 6, who="b")
    with pytest.raises(AssertionError, match="b wrote 120"):
        store.check()


def test_write_with_new_fence_needs_no_prior_read(store: Resource) -> None:
    for fence, who in enumerate("aba", 1):
        store.write(fence, fence, who=who)
    store.check()


def test_killed_or_stopped_process_does_not_block_shared_resource(store: Resource) -> None:
    program = f"""
import os, signal
from dthreading.testing.resource import Resource
store = Resource({str(store.path)!r}, 100)
for _ in range(50):
    store.write(store.read() + 1)
os.kill(os.getpid(), signal.SIGKILL)
"""
    done = subprocess.run([sys.executable, "-c", program], env={**os.environ, "PYTHONPATH": str(ROOT)}, check=False)
    assert done.returncode == -9
    assert (store.read(), store.writes) == (150, 50)
    store.check()


def test_forked_child_gets_its_own_results(tmp_path: Path) -> None:
    """The child's refused write arrives between the parent's read and the parent's look at its result."""
    program = f"""
import os
from dthreading.testing.resource import Resource
store = Resource({str(tmp_path / "balance")!r}, 100)
wait, go = os.pipe()
if not (child := os.fork()):
    os.read(wait, 1)
    try:
        store.write(90, 5)
    finally:
        os._exit(0)
def then_the_child(file, data, write=os.write):
    write(file, data)
    write(go, b".")
    os.waitpid(child, 0)
os.write = then_the_child
assert store.read(6) == 100
assert store.readers() == {{os.getpid(): True, child: False}}
"""
    subprocess.run([sys.executable, "-c", program], env={**os.environ, "PYTHONPATH": str(ROOT)}, check=True)


def test_changing_a_read_value_does_not_write_it(tmp_path: Path) -> None:
    store = Resource(tmp_path / "orders", {"open": []})
    orders = store.read(5)
    store.read(6)
    orders["open"].append("late")
    with pytest.raises(Outdated):
        store.write(orders, 5)
    assert store.read(6) == {"open": []}


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_child_forked_while_lines_are_applied_can_use_resource(store: Resource) -> None:
    def add_one() -> None:
        assert not store._state_lock.locked()  # else a failure would hang
        store.write(store.read() + 1)

    Resource(store.path).write(200)
    child = multiprocessing.get_context("fork").Process(target=add_one)
    with store._state_lock:  # as a thread that has read the line, and has yet to apply it
        store._offset = store.path.stat().st_size
        child.start()
    child.join()
    assert Resource(store.path).read() == 201

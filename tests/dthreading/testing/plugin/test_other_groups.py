# SPDX-License-Identifier: Apache-2.0
"""Under `--dthreading`, the test group stands in for each `Group`."""

import socket

import pytest

from dthreading.wire.auth.keys import make_keys
from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = [pytest.mark.usefixtures("outside"), pytest.mark.deep]

CONFTEST = """
import os, dthreading
eu = dthreading.Group(os.environ["REAL"], secret=os.environ["REAL_SECRET"], namespace="billing")
counts = eu.Dict(name="counts")
eu.Event(name="imported").is_set()
"""

TESTS = """
import subprocess, sys
from conftest import counts, eu

@pytest.mark.parametrize("again", range(2))
def test_begins_empty(again):
    assert counts.increment("n") == dthreading.Dict(name="counts").increment("n") == 1
    subprocess.run([sys.executable, "-c", "import conftest; conftest.counts.increment('n')"], check=True)
    assert counts["n"] == 2

def test_is_another_group():
    with dthreading.Lock(name="it"), pytest.warns(RuntimeWarning, match="cannot fence"):
        counts["n"] = 1

@pytest.fixture(scope="module")
def lasting():
    with dthreading.Lock(name="it"):
        yield

def test_leaves_a_lock(lasting):
    eu.Lock(name="it").acquire()

def test_finds_only_that_released(lasting):
    assert (eu.Lock(name="it").locked(), dthreading.Lock(name="it").locked()) == (False, True)
"""


def test_group_is_isolated_and_its_leftovers_are_reported(pytester, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as real:
        address = f"127.0.0.1:{real.getsockname()[1]}"
        monkeypatch.setenv("REAL", address)
        make_keys(pytester.path / "secret")
        monkeypatch.setenv("REAL_SECRET", str(pytester.path / "secret"))
        pytester.makeconftest(CONFTEST)
        output = run(pytester, TESTS, "--dthreading=1", passed=5, errors=1)
        assert f"still holds Lock it in {address}, since test_it.py" in output
        real.setblocking(False)
        with pytest.raises(BlockingIOError):
            real.accept()

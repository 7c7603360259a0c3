# SPDX-License-Identifier: Apache-2.0
"""Control of the group from another process of the test run."""

from __future__ import annotations

import pytest

from tests.pytest_runs import run

pytest_plugins = ["pytester"]
pytestmark = pytest.mark.usefixtures("outside")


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

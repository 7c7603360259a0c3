# SPDX-License-Identifier: Apache-2.0
"""`@pytest.mark.nemesis(...)` injects faults into the group during a test, and heals it before the next one."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

TESTS = """
import time
import pytest
import dthreading

@pytest.mark.nemesis("kill-leader", every=1)
def test_goes_on_under_two_kills(dthreading_group):
    lock, counts = dthreading.Lock(name="counter"), []
    while sum(replica.log().count("this replica leads") for replica in dthreading_group.replicas) < 3:
        with lock:
            counts.append(lock.fence)
    assert counts == sorted(set(counts))

@pytest.mark.nemesis("replace-member", every=0.5)
def test_goes_on_with_other_members(dthreading_group):
    lock = dthreading.Lock(name="counter")
    while max(replica.number for replica in dthreading_group.replicas) < 5:
        with lock:
            pass

def test_finds_it_whole(dthreading_group):
    assert all(replica.alive for replica in dthreading_group.replicas)

@pytest.mark.nemesis("pause", every=1)
def test_fails():
    with dthreading.Lock(name="counter"):
        pass
    time.sleep(0.5)
    assert not "the nemesis is to blame"

@pytest.mark.nemesis("partition-leader")
def test_has_no_links():
    time.sleep(0.5)
"""


def test_nemesis_marker_injects_and_reports_faults(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(TESTS)
    outside = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "DTHREADING_"))}
    command = [sys.executable, "-m", "pytest", "-rs", "-p", "no:cacheprovider", "--dthreading=3", "test_it.py"]
    environment = {**outside, "PYTHONPATH": str(ROOT)}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "1 failed, 3 passed, 1 skipped" in done.stdout, done.stdout + done.stderr
    assert "strikes of pause (seed " in done.stdout
    assert "stands still, for " in done.stdout
    assert "these replicas share one machine" in done.stdout

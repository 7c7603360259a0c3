# SPDX-License-Identifier: Apache-2.0
"""The harness as users run it: it fails five usual bugs, and passes their corrections and the examples."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.pytest_runs import require_machines

ROOT = Path(__file__).resolve().parents[3]

pytestmark = pytest.mark.deep


def run_pytest(*arguments, passed):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--noconftest", "--dthreading=1"]
    outside = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "DTHREADING_"))}
    done = subprocess.run([*command, *arguments], cwd=ROOT, env=outside, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
    assert f"\n{passed} passed" in done.stdout


@pytest.mark.every_part
def test_bugs_fail_and_corrections_pass():
    run_pytest("tests/system/harness/scenarios.py", "-k", "not test_search", passed=17)


def test_shop_example_passes(tmp_path, monkeypatch):
    require_machines()
    # One binary, which behaves according to its name. Debian's redis-server package would start a service.
    redis = shutil.which("redis-server") or shutil.which("redis-check-rdb") or pytest.skip("no Redis")
    (tmp_path / "redis-server").symlink_to(redis)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    run_pytest("examples/shop", passed=3)


def test_billing_example_passes():
    require_machines()
    pytest.importorskip("fastapi")
    pytest.importorskip("uvicorn")
    run_pytest("examples/billing", passed=3)

# SPDX-License-Identifier: Apache-2.0
"""`dthreading backup -` and `dthreading-server --restore -`, which move a backup out of a container and into one."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster
from tests.command_runner import TIMEOUT_S


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    """The backup of a group with one object, which is larger than a pipe's buffer."""
    with Cluster(1, memory=True) as cluster, cluster.client() as client:
        client.open(600_000)
        client.call(client.attach("Queue", "jobs", 0, False), "put", True, bytes(200_000), None)
        command = [sys.executable, "-m", "dthreading", "backup", "-"]
        folder = tmp_path_factory.mktemp("backup")
        return subprocess.check_output(command, env=cluster.client_environment(), cwd=folder, timeout=TIMEOUT_S)


def restore(backup: bytes, folder: Path) -> subprocess.CompletedProcess[bytes]:
    command = [sys.executable, "-m", "replicas.cli", "--restore", "-", "--data-dir", str(folder)]
    return subprocess.run(command, input=backup, cwd=ROOT, capture_output=True, timeout=TIMEOUT_S, check=False)


def test_restore_reads_standard_input(backup: bytes, tmp_path: Path) -> None:
    done = restore(backup, tmp_path / "new")
    assert done.returncode == 0, done.stderr
    assert b"restored: 1 objects" in done.stdout


@pytest.mark.parametrize(("end", "reason"), [(0, b"is no backup"), (-1, b"is damaged or cut short")])
def test_restore_refuses_incomplete_input(backup: bytes, tmp_path: Path, end: int, reason: bytes) -> None:
    done = restore(backup[:end], tmp_path / "new")
    assert done.returncode == 2
    assert b"standard input " + reason in done.stderr
    assert not (tmp_path / "new").exists()

# SPDX-License-Identifier: Apache-2.0
"""`dthreading backup -` and `dthreading-server --restore -`, which move a backup out of a container and into one."""

import subprocess
import sys
from pathlib import Path

import pytest

from replicas.daemon.process.exits import FatalError
from replicas.recovery.salvage import read_directory
from tests.cluster import ROOT, Cluster
from tests.command_runner import TIMEOUT_S

RESTORE = [sys.executable, "-m", "replicas.cli", "--restore", "-", "--data-dir"]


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
    command = [*RESTORE, str(folder)]
    return subprocess.run(command, input=backup, cwd=ROOT, capture_output=True, timeout=TIMEOUT_S, check=False)


def test_restore_reads_standard_input(backup: bytes, tmp_path: Path) -> None:
    done = restore(backup, tmp_path / "new")
    assert done.returncode == 0, done.stderr
    assert b"restored: 1 objects" in done.stdout


def assert_is_unfinished(folder: Path) -> None:
    with pytest.raises(FatalError, match="has not finished"):
        read_directory(folder, include_unchosen=False)


def test_restore_of_empty_input_leaves_no_folder(tmp_path: Path) -> None:
    done = restore(b"", tmp_path / "parent" / "new")
    assert done.returncode == 2
    assert b"standard input is no backup" in done.stderr
    assert not list(tmp_path.iterdir())


def test_restore_of_empty_input_leaves_an_existing_folder_empty(tmp_path: Path) -> None:
    assert restore(b"", tmp_path).returncode == 2
    assert not list(tmp_path.iterdir())


def test_restore_of_incomplete_input_is_unfinished_until_it_is_repeated(backup: bytes, tmp_path: Path) -> None:
    done = restore(backup[:-1], tmp_path)
    assert done.returncode == 2
    assert b"standard input is damaged or cut short" in done.stderr
    assert restore(b"", tmp_path).returncode == 2  # a refusal keeps the mark of an earlier restore
    assert_is_unfinished(tmp_path)
    assert restore(backup, tmp_path).returncode == 0
    assert len(read_directory(tmp_path, include_unchosen=False).machine.registry.objects) == 1


def test_restore_that_is_killed_while_it_reads_is_unfinished(backup: bytes, tmp_path: Path) -> None:
    with subprocess.Popen([*RESTORE, str(tmp_path / "new")], stdin=subprocess.PIPE, cwd=ROOT) as process:
        process.stdin.write(backup)  # more than the pipe holds, so the restore has begun to read
        process.stdin.flush()
        process.kill()
    assert_is_unfinished(tmp_path / "new")

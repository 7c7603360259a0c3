# SPDX-License-Identifier: Apache-2.0
"""A backup on a disk that has little room. The replica runs on a small file system of its own."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.command_runner import run

MB = 1_000_000


class SmallDisk:
    """A group of one whose data directory is a tmpfs in the replica's own mount namespace."""

    def __init__(self, cluster: Cluster, backup_file: Path) -> None:
        self.cluster = cluster
        self.backup_file = backup_file
        (node,) = cluster.nodes
        self.directory = Path(f"/proc/{node.process.pid}/root{node.data}")

    def leave_free(self, size: int) -> None:
        with (self.directory / "ballast").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self.directory).free - size)

    def back_up(self) -> subprocess.CompletedProcess[str]:
        return run(["-m", "dthreading.commands", "backup", str(self.backup_file)], self.cluster.client_environment())


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SmallDisk]:
    if not shutil.which("unshare") or subprocess.run(["unshare", "--mount", "true"], check=False).returncode:
        pytest.skip("needs the right to make a mount namespace")
    cluster = Cluster(1)
    (node,) = cluster.nodes
    script = 'mkdir -p "$0"; mount -t tmpfs -o size=64m,mode=700 none "$0"; exec "$@"'
    mounting = ["unshare", "--mount", "sh", "-ec", script, str(node.data)]
    command = node._command
    monkeypatch.setattr(node, "_command", lambda listening: [*mounting, *command(listening)])
    with cluster:
        yield SmallDisk(cluster, tmp_path / "backup")


@pytest.mark.parametrize("free", [0, 3 * MB])
def test_backup_without_room_is_refused_until_there_is_room(disk: SmallDisk, free: int) -> None:
    with disk.cluster.client() as client:
        client.open(600_000)
        jobs = client.attach("SimpleQueue", "jobs")
        for _ in range(5):
            client.call(jobs, "put", True, bytes(MB))
        disk.leave_free(free)
        refused = disk.back_up()
        assert refused.returncode == 1
        assert "its disk has too little free space for a snapshot" in refused.stderr
        assert not disk.backup_file.exists()
        assert not list(disk.directory.glob("snapshot*"))
        client.call(jobs, "put", True, b"more")
        disk.leave_free(7 * MB)
        assert disk.back_up().returncode == 0
        assert disk.backup_file.stat().st_size > 5 * MB


def test_backup_of_drained_queue_needs_little_room(disk: SmallDisk) -> None:
    with disk.cluster.client() as client:
        client.open(600_000)
        jobs = client.attach("SimpleQueue", "jobs")
        for _ in range(5):
            client.call(jobs, "put", True, bytes(MB))
        client.call(jobs, "clear")
        disk.leave_free(2 * MB)
        assert disk.back_up().returncode == 0


def test_repair_of_damaged_snapshot_ends_no_replica_whose_disk_is_full(disk: SmallDisk) -> None:
    with disk.cluster.client() as client:
        client.open(600_000)
        jobs = client.attach("SimpleQueue", "jobs")
        for _ in range(5):
            client.call(jobs, "put", True, bytes(MB))
        assert disk.back_up().returncode == 0
        with (disk.directory / "snapshot").open("r+b") as file:
            file.seek(3 * MB)
            file.write(b"damage")
        disk.leave_free(0)
        (leader,) = disk.cluster.nodes
        disk.cluster.add_learner().start(wait=False)
        disk.cluster.until(lambda: "the damaged snapshot cannot be replaced" in leader.log_text())
        assert client.call(jobs, "qsize") == 5

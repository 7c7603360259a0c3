# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server` as the first process of a container, which becomes the parent of all orphans."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.futures.test_first_process import CONTAINER
from tests.system.programs import until


def children(pid: int | str) -> list[str]:
    return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()


def test_server_reaps_children_that_it_did_not_start(monkeypatch: pytest.MonkeyPatch) -> None:
    if not shutil.which("unshare") or subprocess.run([*CONTAINER, "true"], check=False).returncode:
        pytest.skip("this user cannot make a pid namespace")
    cluster = Cluster(1, memory=True)
    (node,) = cluster.nodes
    command = node._command
    with_orphan = [*CONTAINER, "sh", "-c", 'sleep 600 & exec "$@"', "sh"]
    monkeypatch.setattr(node, "_command", lambda listening: [*with_orphan, *command(listening)])
    with cluster:
        (server,) = children(node.process.pid)
        (orphan,) = children(server)
        os.kill(int(orphan), signal.SIGKILL)
        until(lambda: not children(server))
        node.kill()  # `unshare` passes on no other signal

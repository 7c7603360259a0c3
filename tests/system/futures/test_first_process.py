# SPDX-License-Identifier: Apache-2.0
"""`dthreading worker` as the first process of a container, which becomes the parent of all orphans."""

import shutil
import subprocess
import sys

import pytest

from tests.cluster import ROOT, Cluster
from tests.command_runner import run

CONTAINER = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child", "--mount-proc"]

SUBMITTER = """
import os, subprocess
from dthreading.futures import Executor
from tests.system.programs import until

with Executor(0, name="pool") as pool:
    orphan = pool.submit(subprocess.getoutput, "sleep 600 >/dev/null 2>&1 & echo $!").result()
    pool.submit(os.kill, int(orphan), 9).result()
    until(lambda: not pool.submit(os.path.exists, f"/proc/{orphan}").result())
    print(pool.submit(os._exit, 7).exception())
"""


def test_worker_reaps_orphans_and_keeps_exit_codes_of_its_runners() -> None:
    if not shutil.which("unshare") or subprocess.run([*CONTAINER, "true"], check=False).returncode:
        pytest.skip("this user cannot make a pid namespace")
    command = [*CONTAINER, sys.executable, "-m", "dthreading", "worker", "pool"]
    with Cluster(1, memory=True) as cluster:
        environment = cluster.client_environment(DTHREADING_NAMESPACE="shop", DTHREADING_LEASE="300")
        with subprocess.Popen(command, env=environment, cwd=ROOT) as worker:
            try:
                done = run(["-c", SUBMITTER], environment)
            finally:
                worker.kill()
    assert "exit code 7" in done.stdout, done.stderr

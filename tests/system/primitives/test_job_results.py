# SPDX-License-Identifier: Apache-2.0
"""The results of jobs with real processes: a restart of the group, a backup and a restore."""

from pathlib import Path

from tests.cluster import Cluster
from tests.command_runner import run
from tests.system.programs import Programs

OPEN = 'jobs = queue.Queue(name="jobs", keep_results=1e6)\n'

WORK = """
for job_id in "done", "failed":
    jobs.put(1, id=job_id)
with jobs.task():
    queue.current_job().set_result({"fence": queue.current_job().fence})
jobs.fail("failed", "declined")
"""

CHECK = """
jobs.put(1, id="next", replace=True)
with jobs.task():
    say(queue.current_job().fence > jobs.result("done")["fence"], jobs.put(2, id="done"), jobs.status("failed").error)
"""


def test_results_survive_a_restart_a_backup_and_a_restore(tmp_path: Path) -> None:
    with Cluster(1) as cluster, Programs(cluster.client_environment(DTHREADING_NAMESPACE="n"), tmp_path) as start:
        start(OPEN + WORK).ends()
        cluster.stop()
        cluster.start()
        start(OPEN + CHECK).ends(says=("True False declined",))
        backup = run(["-m", "dthreading.commands", "backup", str(tmp_path / "backup")], cluster.client_environment())
        assert backup.returncode == 0, backup.stderr
        cluster.stop()
        (node,) = cluster.nodes
        node.data = tmp_path / "restored"
        options = ["--restore", str(tmp_path / "backup"), "--data-dir", str(node.data), "--listen", node.address]
        restored = run(["-m", "replicas.cli", *options], {})
        assert restored.returncode == 0, restored.stderr
        cluster.start()
        start(OPEN + CHECK).ends(says=("True False declined",))

# SPDX-License-Identifier: Apache-2.0
"""Delayed items with real processes: a restore from a backup, and a fork."""

from pathlib import Path

from tests.cluster import Cluster
from tests.command_runner import run
from tests.system.processes.test_fork import QUIET
from tests.system.programs import Programs


def test_restored_items_are_not_early(tmp_path: Path) -> None:
    names = 'import time; jobs = queue.Queue(name="jobs"); '
    with Cluster(1) as cluster, Programs(cluster.client_environment(DTHREADING_NAMESPACE="n"), tmp_path) as start:
        start(names + "jobs.put(0, delay=1e6); jobs.put(time.monotonic() + 3, delay=3)").ends()
        backup = run(["-m", "dthreading.commands", "backup", str(tmp_path / "backup")], cluster.client_environment())
        assert backup.returncode == 0, backup.stderr
        cluster.stop()
        (node,) = cluster.nodes
        node.data = tmp_path / "restored"
        options = ["--restore", str(tmp_path / "backup"), "--data-dir", str(node.data), "--listen", node.address]
        restored = run(["-m", "replicas.cli", *options], {})
        assert restored.returncode == 0, restored.stderr
        cluster.start()
        start(names + "say(0 < jobs.get() <= time.monotonic(), jobs.qsize(), jobs.unfinished_tasks)").ends(
            says=("True 0 2",)
        )


def test_forked_child_gets_delayed_item_of_private_queue(start: Programs) -> None:
    program = """
    import time
    jobs = queue.Queue(private=True)
    jobs.put(0, delay=1e6)
    jobs.put(time.monotonic() + 0.5, delay=0.5)
    if not os.fork():
        say(0 < jobs.get() <= time.monotonic(), jobs.qsize(), jobs.unfinished_tasks)
        os._exit(0)
    os.wait()
    """
    start(program, options=QUIET).ends(says=("True 0 2",))

# SPDX-License-Identifier: Apache-2.0
"""`dthreading.delete` in a process that makes no other use of its group."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.cluster import Cluster
from tests.system.programs import Group, Programs

JANITOR = """
    while told() == "go":
        try:
            say(threading.delete("jobs"))
        except threading.GroupUnreachable:
            say("unreachable")
"""


def test_first_deletion_works_in_finalizer_at_interpreter_shutdown(group: Group, start: Programs) -> None:
    start("queue.Queue(name='jobs').put(1)").ends()
    (start.folder / "cleanup.py").write_text(
        "import dthreading\n"
        "class Cleanup:\n"
        "    def __del__(self, delete=dthreading.delete):\n"
        "        delete('jobs')\n"
        "cleanup = Cleanup()\n"
    )
    start.run(["cleanup.py"]).ends()
    assert not group.row("jobs")


def test_process_that_only_deletes_goes_on_with_a_new_group(tmp_path: Path) -> None:
    with Cluster(1) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        (node,) = cluster.nodes
        janitor = start(JANITOR)
        janitor.tell()
        janitor.hears("False")
        node.kill()
        janitor.tell()
        janitor.hears("unreachable")
        shutil.rmtree(node.data)
        node.start()
        janitor.tell()
        janitor.hears("False")
        janitor.tell("stop")
        janitor.ends(complains=None)  # its client logs that the group has changed

# SPDX-License-Identifier: Apache-2.0
"""The replicas log who has asked for a command that destroys or copies data."""

from pathlib import Path

import pytest

from dthreading.commands.manage.object_changes import signature
from tests.cluster import Cluster
from tests.command_runner import run

FILL = "import dthreading.queue; dthreading.queue.Queue(name='jobs', max_deliveries=1).put(1)"


@pytest.mark.deep
def test_every_member_logs_each_command_once(tmp_path: Path) -> None:
    requests = {
        ("backup", str(tmp_path / "backup")): "backup",
        ("retry", "jobs"): "retry of 'jobs' of 'test'",
        ("resize", "jobs", "5"): "resize to 5 of 'jobs' of 'test'",
        ("delete", "jobs"): "delete of 'jobs' of 'test'",
        ("purge", "jobs"): "purge of 'jobs' of 'test'",
    }
    lines = [f"{request} was requested: {signature()}, with the group's secret" for request in requests.values()]
    with Cluster(3) as cluster:
        for words in requests:
            for arguments in (["-c", FILL], ["-m", "dthreading.commands", *words]):
                done = run(arguments, cluster.client_environment() | {"DTHREADING_NAMESPACE": "test"})
                assert done.returncode == 0, done.stderr
        cluster.until(lambda: all(lines[-1] in node.log_text() for node in cluster.nodes))
        for node in cluster.nodes:
            assert [node.log_text().count(line) for line in lines] == [1] * len(lines)
            assert "by force" not in node.log_text()

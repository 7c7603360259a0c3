# SPDX-License-Identifier: Apache-2.0
"""What a killed server does when the end of its log is damaged, with and without other members."""

from pathlib import Path

from replicas.daemon.process.exits import ExitCode
from tests.cluster import Cluster, Node
from tests.system.programs import until

LOG = "log-0000000001"


def acquire_and_kill(cluster: Cluster, node: Node) -> tuple[Path, bytes]:
    """Kills the replica once it has granted a lock. Returns the log's path and contents."""
    with cluster.client(node) as client:
        client.open()
        client.call(client.attach("Lock", "held"), "acquire", True, 1)
        node.kill()
    return node.data / LOG, (node.data / LOG).read_bytes()


def refusal_of(node: Node) -> str:
    node.start(wait=False)
    until(lambda: not node.running)
    assert node.process.returncode == ExitCode.DATA_GONE
    return node.log_text()


def test_lone_replica_with_unreadable_last_write_exits_and_names_the_file() -> None:
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        log, data = acquire_and_kill(cluster, node)
        before, _, after = data.rpartition(b"acquire")
        log.write_bytes(before + b"ACQUIRE" + after)
        assert f"its last write, in {LOG}, cannot be read" in refusal_of(node)


def test_first_member_refuses_although_its_zeroed_log_shows_no_other() -> None:
    """It would otherwise start as a second group."""
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        alone = (node.data / LOG).read_bytes()
        added = cluster.members("add", cluster.add_learner().listen().address)
        assert added.returncode == 0, added.stderr
        log, _ = acquire_and_kill(cluster, node)
        log.write_bytes(alone)
        assert "its log has lost its end" in refusal_of(node)

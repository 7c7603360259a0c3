# SPDX-License-Identifier: Apache-2.0
"""`dthreading status`."""

from __future__ import annotations

import json
import shutil

from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask


def test_status_names_down_replica() -> None:
    with Cluster(3) as cluster:
        leader = cluster.leader()
        victim = next(node for node in cluster.nodes if node is not leader)
        replica = victim.ask("status")["replica"]
        victim.kill()
        result = ask(cluster, "status")
        assert result.returncode == 1
        assert f"{victim.address} did not answer: Connection refused" in result.stderr
        (row,) = [row for row in result.stdout.splitlines() if victim.address in row]
        assert row.split()[0] == str(replica)
        assert "unreachable" in row
        answers = json.loads(ask(cluster, "status", "--json").stdout)["replicas"]
        assert ["error" in answer for answer in answers] == [node is victim for node in cluster.nodes]
        assert ask(cluster, "locks").returncode == 0


def test_status_reports_deleted_data_directory() -> None:
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        assert ask(cluster, "status").returncode == 0
        shutil.rmtree(node.data)
        done = ask(cluster, "status")
        assert done.returncode == 1
        assert f"{node.address} runs without its data directory, {node.data}" in done.stderr


def test_status_reports_mismatched_member_lists() -> None:
    """They run, each is well, and they wait for ever."""
    cluster = Cluster(3)
    try:
        one, two, three = cluster.nodes
        one.start()
        cluster.terms.formed_with = ",".join(node.address for node in (one, three, two))
        two.start()
        done = ask(cluster, "status", DTHREADING_SERVERS=f"{one.address},{two.address}")
        assert done.returncode == 1
        first, second = (",".join(node.address for node in order) for order in ((one, two, three), (one, three, two)))
        assert "no group can be formed, since --cluster is not the same everywhere: " in done.stderr
        assert f"{one.address} with {first}; {two.address} with {second}" in done.stderr
        assert f"{one.address} is in no group yet: it has no link to " in done.stderr
    finally:
        cluster.close()

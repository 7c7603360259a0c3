# SPDX-License-Identifier: Apache-2.0
"""`dthreading members`. Changes of a real group are tested in tests/system/members."""

from __future__ import annotations

from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask


def test_member_is_recognized_by_any_address_spelling() -> None:
    with Cluster(3) as cluster:
        victim = next(node for node in cluster.nodes if node is not cluster.leader())
        victim.kill()
        spelt = cluster.servers.replace("127.0.0.1", "localhost")
        status = ask(cluster, "status", "--servers", spelt)
        assert f"{victim.address} did not answer" in status.stderr
        assert "localhost" not in status.stdout
        removed = ask(cluster, "members", "remove", victim.address.replace("127.0.0.1", "localhost"))
        assert removed.returncode == 0, removed.stderr
        assert victim.address not in ask(cluster, "members", "list").stdout
        assert ask(cluster, "members", "remove", "127.0.0.1").returncode == 2, "two are there"

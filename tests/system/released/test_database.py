# SPDX-License-Identifier: Apache-2.0
"""Servers of the previous release and today's share one group in PostgreSQL."""

from pathlib import Path

import pytest

from tests.cluster import Node
from tests.replicas.postgres.conftest import Program
from tests.replicas.postgres.postgres import Postgres, Servers, programs
from tests.system.released import revisions


@pytest.mark.deep
@pytest.mark.skipif(programs() is None, reason="PostgreSQL is not installed")
def test_releases_take_turns_leading_one_group(previous_release: Path, tmp_path: Path) -> None:
    """The previous release creates the group. Each version leads, saves a snapshot, and starts from the other's.

    The snapshots have several parts, whose sizes each version chooses in its own way.
    """
    with Postgres() as postgres, Servers(postgres.url, 3, options=("--election-ms", "3000")) as group:
        group.stop()
        postgres.primary.ask("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
        old, new, late = group.nodes

        def start(node: Node, tree: Path) -> None:
            group.terms.environment |= revisions.environment(tree)
            node.start()

        def save_snapshot(leader: Node) -> None:
            slot = postgres.primary.ask("SELECT max(last) FROM dthreading_log")
            assert group.command("backup", tmp_path / str(slot), servers=leader.address).returncode == 0
            group.until(lambda: postgres.primary.ask(f"SELECT slot >= {slot} FROM dthreading_group"))
            last_part = "SELECT max(part) FROM dthreading_snapshot JOIN dthreading_group ON name = snapshot"
            assert postgres.primary.ask(last_part) >= 2

        start(old, previous_release)
        does = Program(group)
        with does.process:
            try:
                assert does("lock.acquire()") is True
                assert does("put([bytes([n]) * 500_000 for n in range(10)])") is None
                save_snapshot(old)
                start(new, revisions.ROOT)
                assert old.ask("status")["version"] != new.ask("status")["version"]
                assert group.command("members", "transfer-leader", servers=old.address).returncode == 0
                assert group.leader() is new
                assert does("put([1])") is None
                save_snapshot(new)
                start(late, previous_release)
                group.kill(old)
                group.kill(new)
                assert does("put([2])") is None
                assert does("drain() == [bytes([n]) * 500_000 for n in range(10)] + [1, 2]") is True
                assert does("lock.release()") is None
            finally:
                does.process.kill()

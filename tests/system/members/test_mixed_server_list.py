# SPDX-License-Identifier: Apache-2.0
"""A server list that mixes different groups, because `--cluster` was forgotten or a stray replica is listening."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster, Node
from tests.system.operations.test_commands import run
from tests.system.programs import Group, Programs

TRY = """
try:
    say(threading.Lock(name="orders").acquire(timeout=20))
except threading.WrongGroup as error:
    say(error)
"""


@pytest.fixture
def stray(cluster: Cluster) -> Iterator[Node]:
    """A group of one that has the same secret as the others."""
    alone = Cluster(1, memory=True)
    alone.terms.secret_file = cluster.secret_file
    with alone:
        yield alone.nodes[0]


def group_of(node: Node) -> str:
    return str(node.ask("status")["cluster"])


def test_client_refuses_servers_of_two_groups_and_names_both(group: Group, start: Programs, stray: Node) -> None:
    """It refuses whichever it reaches first. Otherwise two programs could hold the same lock."""
    members = group.cluster.nodes
    for servers in ((*members, stray), (stray, *members)):
        program = start(TRY, DTHREADING_SERVERS=",".join(node.address for node in servers))
        said = program.hears()
        for node in (stray, members[0]):
            assert group_of(node) in said
        assert f"{stray.address} " in said
        program.ends(complains=None)


def test_listed_server_that_is_not_a_member_is_harmless(group: Group, start: Programs) -> None:
    """The server was removed, or is a member under another name."""
    members = [f"localhost:{node.address.rpartition(':')[2]}" for node in group.cluster.nodes]
    for others in (("127.0.0.1:1",), (group.cluster.nodes[0].address, "ip6-localhost:1")):
        start(TRY, DTHREADING_SERVERS=",".join((*members, *others))).ends(says=("True",))


def test_status_lists_members_then_non_members(group: Group, stray: Node) -> None:
    """It exits with 1, and also shows the members that were not configured."""
    first = group.cluster.nodes[0]
    done = run(group, "dthreading.commands", "status", DTHREADING_SERVERS=f"{stray.address},{first.address}")
    assert done.returncode == 1
    header, *rows = [row.split() for row in done.stdout.splitlines()]
    assert header[:4] == ["REPLICA", "ADDRESS", "GROUP", "ROLE"]
    assert [row[1:3] for row in rows[:3]] == [[node.address, group_of(first)] for node in group.cluster.nodes]
    assert rows[3][1:5] == [stray.address, group_of(stray), "no", "member"]
    assert f"{stray.address} belongs to another group, {group_of(stray)}" in done.stderr
    shown = json.loads(run(group, "dthreading.commands", "status", "--json").stdout)["replicas"]
    assert [replica["member"] for replica in shown] == [True] * 3
    done = run(group, "dthreading.commands", "status", DTHREADING_SERVERS=f"{first.address},127.0.0.1:1")
    assert done.returncode == 0
    assert f"127.0.0.1:1 is no member of the group {group_of(first)}, and did not answer" in done.stderr


def test_leaderless_old_group_is_not_treated_as_second_group(tmp_path: Path) -> None:
    """A replica that returns without a majority cannot lead, so it cannot grant any lock."""
    with Cluster(3) as three:
        for node in three.nodes:
            node.stop()
        old, survivor, _ = three.nodes
        new = three.add_learner("alone")
        recover = (
            "--recover-unsafe",
            str(survivor.data),
            "--data-dir",
            str(new.data),
            "--listen",
            new.address,
            "--yes",
        )
        subprocess.run([sys.executable, "-m", "replicas.cli", *recover], check=True, capture_output=True)
        old.start(wait=False)
        three.until(lambda: old.ask("status")["role"] == "follower")
        three.terms.formed_with = new.joins = ""
        new.start()
        environment = three.client_environment(DTHREADING_SERVERS=f"{old.address},{new.address}")
        with Programs(environment, tmp_path) as programs:
            programs(TRY).ends(says=("True",), complains=None)

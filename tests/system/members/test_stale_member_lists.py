# SPDX-License-Identifier: Apache-2.0
"""Clients and members that missed a membership change find the group again from their stale member list."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster, Node
from tests.system.programs import Programs


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as three:
        yield three


def replaced(cluster: Cluster, *old: Node) -> list[Node]:
    """Replace these members with new replicas, and return those."""
    new = []
    for node in old:
        other = cluster.add_learner().listen()
        result = cluster.members("replace", node.address, other.address)
        assert result.returncode == 0, result.stdout + result.stderr
        other.wait_ready()
        if node.process is not None:
            assert node.wait() == 6
        new.append(other)
    return new


HOLDER = """
    lock = threading.Lock(name="held")
    lock.acquire()
    fence = lock.fence
    say("holds", fence)
    while told() == "check":
        assert lock.locked()
        assert lock.fence == fence
        with threading.Lock(name="other"):
            say("still", fence)
    lock.release()
    say("released")
"""


def test_clients_find_group_with_one_valid_address(cluster: Cluster, tmp_path: Path) -> None:
    """One client was stopped meanwhile and one starts afterwards. Then the last old address is replaced too."""
    programs = Programs(cluster.client_environment(DTHREADING_LEASE="120"), tmp_path)
    try:
        holder = programs(HOLDER, script="holder")
        held = holder.hears()
        holder.stop()
        first, second, third = cluster.nodes
        replaced(cluster, first, second)
        late = programs('with threading.Lock(name="other"): say("late")', script="late")
        late.ends(says=("late",))
        holder.go_on()
        holder.tell("check")
        holder.hears(held.replace("holds", "still"))
        replaced(cluster, third)
        holder.tell("check")
        holder.hears(held.replace("holds", "still"))
        holder.tell("end")
        holder.ends(says=("released",))
    finally:
        programs.close()


def test_member_down_while_others_were_replaced_rejoins(cluster: Cluster) -> None:
    """None of the members that it knows still exists. The new ones find it, and it votes."""
    first, second, third = cluster.nodes
    third.kill()
    fourth, fifth = replaced(cluster, first, second)
    with cluster.client(fourth) as client:
        client.open()
        lock = client.attach("Lock", "a")
        for _ in range(20):
            client.call(lock, "acquire", True, 1)
            client.call(lock, "release", None)
    third.start()
    newest = fifth.ask("status")["chosen"]
    cluster.until(lambda: third.ask("status")["applied"] >= newest)
    fourth.kill()
    assert cluster.leader() in {third, fifth}
    with cluster.client() as client:
        client.open()
        assert client.call(client.attach("Lock", "a"), "acquire", True, 1) is not None


def test_learner_down_while_members_were_replaced_rejoins(cluster: Cluster) -> None:
    """It is killed just after its admission, and returns when all the members that it knew are gone."""
    first, second, third = cluster.nodes
    away = cluster.add_learner()
    away.start(wait=False)
    cluster.until(lambda: away.ask("status")["replica"])
    away.kill()
    replaced(cluster, first, second, third)
    away.start(wait=False)  # --join still names the old addresses
    away.wait_ready()
    assert str(away.id_known) in cluster.members("list").stdout

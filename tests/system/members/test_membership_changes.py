# SPDX-License-Identifier: Apache-2.0
"""Membership changes under load: no call fails and locks stay exclusive, whichever process is killed meanwhile."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster, Node
from tests.system.busy_clients import Busy


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(1, directory=tmp_path / "cluster") as one:
        yield one


@pytest.fixture
def busy(cluster: Cluster, tmp_path: Path) -> Iterator[Busy]:
    clients = Busy(cluster, tmp_path)
    yield clients
    clients.close()


def learners(cluster: Cluster, count: int) -> list[Node]:
    """Start `count` learners and wait until they listen. They may or may not be members yet."""
    nodes = [cluster.add_learner() for _ in range(count)]
    return [node.listen() for node in nodes]


def run_members(cluster: Cluster, *arguments: str) -> str:
    """Run `dthreading members ...`, require it to succeed, and return its output."""
    result = cluster.members(*arguments)
    assert result.returncode == 0, (
        result.stdout
        + result.stderr
        + "\n".join(f"--- {node.number}\n{node.log_text()[-3000:]}" for node in cluster.nodes)
    )
    return result.stdout


def members(cluster: Cluster) -> dict[int, str]:
    """Return the members' addresses by id."""
    return {row["replica"]: row["address"] for row in json.loads(run_members(cluster, "list", "--json"))["members"]}


@pytest.mark.deep
def test_grow_replace_all_and_shrink_under_load(cluster: Cluster, busy: Busy) -> None:
    """Every machine of a busy group is replaced, and the clients notice nothing."""
    first = cluster.nodes[0]
    run_members(cluster, "add", *(node.address for node in learners(cluster, 2)))
    assert len(members(cluster)) == 3
    busy.go_on()
    run_members(cluster, "add", *(node.address for node in learners(cluster, 2)))
    five = members(cluster)
    assert sorted(five) == [1, 2, 3, 4, 5]
    busy.go_on()
    old = list(cluster.nodes)
    for number, node in enumerate(old):
        (new,) = learners(cluster, 1)
        if number % 2:
            new.wait_ready()  # it joined by itself before the replacement was requested
        run_members(cluster, "replace", node.address, new.address)
        assert node.wait() == 6, node.log_text()
        busy.go_on()
    now = members(cluster)
    assert sorted(now) == [6, 7, 8, 9, 10]
    assert not set(now.values()) & {node.address for node in old}
    for _ in range(2):
        leader = cluster.leader()
        run_members(cluster, "remove", leader.address)
        assert leader.wait() == 6
        busy.go_on()
    assert len(members(cluster)) == 3
    assert not first.running
    busy.end()


class Command:
    """A `dthreading members ...` command that runs in the background."""

    def __init__(self, cluster: Cluster, *arguments: str) -> None:
        servers = ",".join(node.address for node in cluster.nodes if node.running)
        self._start = lambda: subprocess.Popen(
            [sys.executable, "-m", "dthreading.commands", "members", *arguments],
            env=cluster.client_environment(DTHREADING_SERVERS=servers),
            cwd=ROOT,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.process = self._start()

    def begins(self) -> str:
        """Wait until it reports what it is waiting for, and return that line, or "" if it finished without waiting."""
        assert self.process.stderr is not None
        return self.process.stderr.readline()

    def killed(self) -> None:
        """Kill the command and run it again."""
        self.process.kill()
        self.process.communicate()
        self.process = self._start()

    def ends(self) -> None:
        """Wait for the command to succeed."""
        said, complaints = self.process.communicate(timeout=60)
        assert self.process.returncode == 0, said + complaints


def killed(node: Node) -> None:
    """Kill a replica and restart it, as its supervisor would."""
    node.kill()
    node.start(wait=False)


@pytest.mark.deep
def test_membership_change_completes_despite_kills(cluster: Cluster, busy: Busy) -> None:
    """A learner is killed while it is admitted, the leader while it admits others, and the leader while it is replaced.

    The command is killed each time too.
    """
    one = cluster.nodes[0]
    two, three = learners(cluster, 2)
    growing = Command(cluster, "add", two.address, three.address)
    growing.begins()
    killed(two)
    cluster.until(lambda: two.ask("status"))  # the command queries it with a short timeout
    growing.killed()
    growing.ends()
    busy.go_on()

    four, five = learners(cluster, 2)
    growing = Command(cluster, "add", four.address, five.address)
    growing.begins()
    killed(cluster.leader())
    growing.ends()
    busy.go_on()
    assert sorted(members(cluster)) == [1, 2, 3, 4, 5]

    for victims in ("leader", "learner", "replaced", "command"):
        old = cluster.leader() if victims != "learner" else next(iter(cluster.nodes))
        (new,) = learners(cluster, 1)
        replacing = Command(cluster, "replace", old.address, new.address)
        replacing.begins()
        if victims == "command":
            replacing.killed()
        victim = {"leader": cluster.leader(), "learner": new, "replaced": old}.get(victims)
        if victim is not None and victim.running:
            killed(victim)
        replacing.ends()
        busy.go_on()
        assert old.wait() == 6, old.log_text()
        cluster.nodes.remove(old)
        old.release()
    assert len(members(cluster)) == 5
    assert one not in cluster.nodes

    while len(members(cluster)) > 3:
        leader = cluster.leader()
        shrinking = Command(cluster, "remove", leader.address)
        shrinking.begins()
        shrinking.killed()
        if leader.running:
            killed(leader)
        shrinking.ends()
        busy.go_on()
        assert leader.wait() == 6, leader.log_text()
        cluster.nodes.remove(leader)
        leader.release()
    busy.end()


def test_retried_interrupted_command_yields_one_member(cluster: Cluster) -> None:
    """Ctrl-C ends only the waiting, not the change."""
    (two,) = learners(cluster, 1)
    for _ in range(3):
        command = Command(cluster, "add", two.address)
        if command.begins():
            command.process.terminate()
        command.process.communicate(timeout=30)
    assert two.address in run_members(cluster, "add", two.address)
    two.wait_ready()
    killed(two)
    run_members(cluster, "add", two.address)
    assert members(cluster) == {1: cluster.nodes[0].address, 2: two.address}

# SPDX-License-Identifier: Apache-2.0
"""A replica whose state is corrupted while it serves stops, reports the difference, and is replaced."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cluster import ROOT, Cluster, Node
from tests.raw_client import Raw
from tests.system.busy_clients import Busy


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three replicas that audit their states continuously."""
    three = Cluster(3)
    for node in three.nodes:
        node.program = "tests.system.failures.corruptible_server"
    with three:
        yield three


def use(client: Raw, handle: int, times: int = 20) -> None:
    """Apply some commands, so that there is something to compare."""
    for _ in range(times):
        fence = client.call(handle, "acquire", True, 1)
        client.call(handle, "release", fence)


def check(node: Node) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "replicas.cli", "--check", str(node.data)],
        cwd=ROOT, capture_output=True, text=True, timeout=30, check=False,
    )  # fmt: skip


def members(cluster: Cluster) -> dict[int, Any]:
    return {row["replica"]: row for row in json.loads(cluster.members("list", "--json").stdout)["members"]}


@pytest.mark.deep
def test_corrupt_object_is_reported_and_replica_replaced(cluster: Cluster) -> None:
    leader = cluster.leader()
    victim = next(node for node in cluster.nodes if node is not leader)
    with cluster.client(leader) as client:
        client.open(600_000)
        precious, often = client.attach("Lock", "precious"), client.attach("Lock", "often")
        client.call(precious, "acquire", True, 1)
        use(client, often)
        newest = leader.ask("status")["applied"]
        cluster.until(lambda: victim.ask("status")["applied"] >= newest)
        victim.signal(signal.SIGUSR1)

        def ended() -> bool:
            use(client, often)
            return not victim.running

        cluster.until(ended)
        assert victim.wait() == 7
        use(client, often)
    message = f"this replica, {victim.number}, differs from that of the majority in Lock 'precious' of namespace '"
    lines = [line for line in victim.log_text().splitlines() if message in line]
    assert len(lines) == 2, "expected one log line and the exit message"
    assert all(f"`dthreading members replace {victim.number} ADDRESS --servers 127." in line for line in lines)
    said = f"replica {victim.number} differs from that of the majority in Lock 'precious'"
    cluster.until(lambda: said in leader.log_text())

    checked = check(victim)
    assert checked.returncode == 7
    assert "must not be used any more: " in checked.stderr
    assert message in checked.stderr
    assert "no damage" not in checked.stdout
    victim.start(wait=False)
    assert victim.wait() == 7, "it must not start again, although its state would be correct"
    assert victim.log_text().count(message) == 3

    new = cluster.add_learner().listen()
    replaced = cluster.members("replace", str(victim.number), new.address)
    assert replaced.returncode == 0, replaced.stderr
    new.wait_ready()
    assert victim.number not in members(cluster)
    cluster.until(lambda: members(cluster)[new.ask("status")["replica"]]["state"] == "up")
    victim.start(wait=False)
    assert victim.wait() == 7


def test_corrupt_leader_stops(cluster: Cluster) -> None:
    """Its followers are the majority, so one of them takes over and gets the client's next call."""
    victim = cluster.leader()
    with cluster.client(victim) as client:
        client.open(600_000)
        precious, often = client.attach("Lock", "precious"), client.attach("Lock", "often")
        client.call(precious, "acquire", True, 1)
        use(client, often)
        victim.signal(signal.SIGUSR1)
        with pytest.raises((OSError, EOFError, AssertionError)):
            use(client, often, 20_000)
    assert victim.wait() == 7
    assert "in Lock 'precious' of namespace '" in victim.log_text()
    assert cluster.leader() is not victim
    with cluster.client() as client:
        client.open()
        assert client.call(client.attach("Lock", "precious"), "acquire", False, 1) is False


def test_corrupt_leader_fails_no_client_call(cluster: Cluster, tmp_path: Path) -> None:
    """It redirects its clients and hands over before it exits, so no call fails or returns an impossible result."""
    busy = Busy(cluster, tmp_path, count=3)
    try:
        busy.go_on()
        victim = cluster.leader()
        with cluster.client(victim) as client:
            client.open(600_000)
            client.call(client.attach("Lock", "precious"), "acquire", True, 1)
        victim.signal(signal.SIGUSR1)
        assert victim.wait() == 7
        assert "in Lock 'precious' of namespace '" in victim.log_text()
        busy.go_on()
        busy.end()
    finally:
        busy.close()

# SPDX-License-Identifier: Apache-2.0
"""`dthreading status`."""

import json
import shutil
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.dthreading.commands.harness import FIRST, LEADER, THIRD, ask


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


def test_status_reports_each_deleted_file_of_a_running_replica(tmp_path: Path) -> None:
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        assert ask(cluster, "backup", str(tmp_path / "backup")).returncode == 0  # which writes a snapshot
        for name in ("identity", "snapshot", "log-0000000001"):
            (node.data / name).rename(tmp_path / name)
            done = ask(cluster, "status")
            assert done.returncode == 1
            assert f"{node.address} runs without its data directory's file {name}" in done.stderr
            (tmp_path / name).rename(node.data / name)
        assert ask(cluster, "status").returncode == 0


def test_status_shows_revocations_and_reports_unusable_secret_file(tmp_path: Path) -> None:
    with Cluster(1) as cluster:
        (node,), file = cluster.nodes, cluster.terms.secret_file
        copy, text = shutil.copy(file, tmp_path / "copy"), file.read_text()
        with file.open("a") as appended:
            appended.write("revoked shop  # leaked\n")
        cluster.until(lambda: node.ask("status")["revoked"])
        file.write_text(f"{text}revoked shop till\n")
        cluster.until(lambda: "(line 2) is no revocation" in node.log())
        done = ask(cluster, "status", "--secret-file", str(copy))
        assert done.returncode == 1
        assert f"{node.address} has revoked shop\n" in done.stdout
        assert "(line 2) is no revocation" in done.stderr


def test_status_reports_mismatched_member_lists() -> None:
    """Each replica is healthy by itself, but they would wait for each other for ever."""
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


def column(result, name: str) -> list[str]:
    header, *rows = result.out.splitlines()
    return [row[header.index(name) :].split("  ")[0] for row in rows]


def test_status_shows_lag_and_disk_use(command, fake_group) -> None:
    fake_group.statuses[FIRST].update(applied=4, chosen=5, disk_bytes=999)
    fake_group.statuses[LEADER].update(disk_bytes=1_500_000)
    fake_group.statuses[THIRD].update(durable=False)
    result = command("status")
    assert (result.code, result.err) == (0, "")
    assert column(result, "BEHIND") == ["5", "0", "0"]
    assert column(result, "DISK") == ["999 B", "1.5 MB", "none"]


def test_status_shows_zones_only_if_one_is_named(command, fake_group) -> None:
    assert "ZONE" not in command("status").out
    fake_group.statuses[FIRST]["zone"] = "x"
    assert column(command("status"), "ZONE") == ["x", "-", "-"]


@pytest.mark.parametrize("first", ["0.4.0", "0.5.0"])
def test_status_shows_each_version(command, fake_group, first: str) -> None:
    fake_group.statuses[FIRST]["version"] = first
    assert column(command("status"), "VERSION") == [first, "0.4.0", "0.4.0"]


def test_status_mentions_forced_order_once_and_succeeds(command, fake_group) -> None:
    for answer in fake_group.statuses.values():
        answer["forced"] = "ada has ended session 7"
    result = command("status")
    assert (result.code, result.err) == (0, "within the last hour, ada has ended session 7\n")

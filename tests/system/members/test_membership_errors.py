# SPDX-License-Identifier: Apache-2.0
"""Operator errors in membership changes get a one-sentence message that says what to do, and change nothing."""

import contextlib
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicas.daemon.disk.data_directory import open_storage
from replicas.daemon.settings.options import parse
from replicas.daemon.startup.start_mode import apply_stored_placement
from tests.cluster import ROOT, Cluster, Node


@pytest.fixture(scope="module")
def three() -> Iterator[Cluster]:
    """A group of three in which replica 4 has replaced replica 3."""
    with Cluster(3) as cluster:
        last = cluster.nodes[2]
        new = joined(cluster)
        done(cluster, "replace", last.address, new.address)
        assert last.wait() == 6
        yield cluster


@pytest.fixture(scope="module")
def other() -> Iterator[Cluster]:
    """Another group, with another secret."""
    with Cluster(1) as cluster:
        yield cluster


def joined(cluster: Cluster, *options: str, joins: str = "") -> Node:
    """Start a learner and wait until it listens."""
    return cluster.add_learner(joins, *options).listen()


def done(cluster: Cluster, *arguments: str) -> str:
    """Run a `members` command that must succeed, and return its output."""
    result = cluster.members(*arguments)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout.strip()


def refused(cluster: Cluster, *arguments: str, servers: str = "") -> str:
    """Run a `members` command that must be refused with one message and change nothing. Return the message."""
    before = ids(cluster)
    result = cluster.members(*arguments, servers=servers)
    assert result.returncode == 2, result.stdout + result.stderr
    assert not result.stdout
    messages = [line for line in result.stderr.splitlines() if not line.startswith("waiting: ")]
    assert len(messages) == 1, result.stderr
    assert messages[0].startswith("dthreading: ")
    assert ids(cluster) == before
    return messages[0]


def ids(cluster: Cluster) -> list[int]:
    """Return the ids of the members and learners."""
    rows = json.loads(done(cluster, "list", "--json"))["members"]
    return [row["replica"] for row in rows]


@contextlib.contextmanager
def gone_after(node: Node) -> Iterator[Node]:
    """Stop the node and remove it from the cluster's list at the end of the context."""
    try:
        yield node
    finally:
        if node.process is not None:
            node.kill()
        node.cluster.nodes.remove(node)
        node.release()


def ended(node: Node, code: int) -> str:
    """Check that the process exits with that code, and return the last line of its log."""
    assert node.wait() == code, node.log_text()
    return node.log_text().strip().splitlines()[-1]


# --- with `dthreading members` ------------------------------------------------------------------------------------


def test_add_existing_member_succeeds_with_notice(three: Cluster) -> None:
    """This is not an error: the command reports that it is already a member."""
    node = three.nodes[0]
    assert done(three, "add", node.address) == f"{node.address} is a member: replica 1"
    assert ids(three) == [1, 2, 4]


def test_add_unreachable_address_is_refused(three: Cluster, nobody: str) -> None:
    said = refused(three, "add", nobody)
    assert f"no new replica answers at {nobody} (Connection refused)" in said
    assert "start it first" in said


def test_add_invalid_address_is_refused(three: Cluster) -> None:
    assert "'node7' is not an address: write host:port" in refused(three, "add", "node7")


def test_add_replica_of_other_group_is_refused(three: Cluster, tmp_path: Path) -> None:
    """It has the same secret, but was started without --join, so it is a separate group."""
    alone = Cluster(1, directory=tmp_path / "alone")
    alone.secret_file.write_bytes(three.secret_file.read_bytes())
    with alone:
        said = refused(three, "add", alone.address)
        assert f"the replica at {alone.address} belongs to another group" in said
        assert "--join" in said


def test_add_replica_with_other_secret_is_refused(three: Cluster, other: Cluster) -> None:
    said = refused(three, "add", other.nodes[0].address)
    assert "secret" in said


def test_remove_unknown_member_is_refused(three: Cluster) -> None:
    said = refused(three, "remove", "9")
    assert "there is no replica 9 in this group: its members are 1 at " in said
    assert "there is no replica 127.0.0.1:1 in this group" in refused(three, "remove", "127.0.0.1:1")


def test_remove_is_idempotent(three: Cluster) -> None:
    """Repeating the command succeeds."""
    assert done(three, "remove", "3").startswith("replica 3 is no longer a member: the members are 1 at ")


def test_replace_with_existing_member_is_refused(three: Cluster) -> None:
    said = refused(three, "replace", "1", three.nodes[1].address)
    assert f"{three.nodes[1].address} is a member already, replica 2" in said
    assert "`dthreading members remove 1 --servers " in said
    assert "cannot replace itself" in refused(three, "replace", "2", three.nodes[1].address)


def test_transfer_leader_without_valid_target_is_refused(three: Cluster, other: Cluster) -> None:
    assert "there is no replica 3" in refused(three, "transfer-leader", "3")
    assert "the only member" in refused(other, "transfer-leader")
    assert "it is the only member" in refused(other, "remove", "1")


def test_remove_that_would_lose_majority_is_refused(three: Cluster) -> None:
    """Two members would be left, one of them down, so nothing could be decided."""
    leader = three.leader()
    down, up = (node for node in three.nodes if node.running and node is not leader)
    down.kill()
    three.until(lambda: "not reached" in done(three, "list"))
    for victim in (up, leader):
        said = refused(three, "remove", victim.address)
        assert "of the 2 members that would be left, 2 must be up" in said
        assert f"replica {down.id_known} at {down.address} cannot be reached" in said
    down.start(wait=False)
    down.wait_ready()
    three.until(lambda: "not reached" not in done(three, "list"))


def test_members_list_fails_when_no_replica_answers(three: Cluster, nobody: str) -> None:
    result = three.members("list", servers=nobody)
    assert result.returncode == 1
    assert "no replica could answer" in result.stderr


# --- with `dthreading-server --join` ------------------------------------------------------------------------------


def server(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "replicas.cli", *arguments], cwd=ROOT, capture_output=True, text=True, timeout=30,
        check=False,
    )  # fmt: skip


def test_join_own_address_or_with_cluster_option_is_refused() -> None:
    for arguments, message in (
        (("--join", "127.0.0.1:7450"), "--join names 127.0.0.1:7450, which is this replica's own address"),
        (("--join", "127.0.0.1:1", "--cluster", "127.0.0.1:7450"), "pass only one of the two"),
        (("--replace", "2"), "it needs --join"),
    ):
        result = server("--listen", "127.0.0.1:7450", *arguments)
        assert result.returncode == 2
        assert message in result.stderr
        assert len(result.stderr.splitlines()) == 1


def test_join_without_secret_fails(three: Cluster, tmp_path: Path) -> None:
    arguments = ("--listen", "127.0.0.1:0", "--data-dir", str(tmp_path / "d"), "--join", three.nodes[0].address)
    result = server(*arguments, "--secret-file", str(tmp_path / "none"))
    assert result.returncode == 2
    assert "copy it there from one of the members" in result.stderr
    assert not (tmp_path / "none").exists()


def test_join_with_wrong_secret_fails(three: Cluster, other: Cluster) -> None:
    with gone_after(three.add_learner("", "--secret-file", str(other.secret_file))) as node:
        node.start(wait=False)
        assert "it does not share this replica's secret" in ended(node, 2)


def test_join_unreachable_address_logs_and_retries(three: Cluster, nobody: str) -> None:
    """The replica that it was told to join may still be starting."""
    with gone_after(joined(three, joins=nobody)) as node:
        three.until(lambda: f"cannot join through {nobody} (Connection refused)" in node.log_text())
        assert "is the address right" in node.log_text()


def test_join_via_replica_without_group_is_logged(three: Cluster, nobody: str) -> None:
    with gone_after(joined(three, joins=nobody)) as lost, gone_after(joined(three, joins=lost.address)) as node:
        three.until(lambda: f"{lost.address} is itself in no group yet" in node.log_text())
        assert "there is nothing to join" in node.log_text()
        said = three.members("list", servers=node.address)
        assert said.returncode == 1
        assert "is in no group yet" in said.stderr


def test_join_with_data_directory_of_other_group_is_refused(three: Cluster, other: Cluster) -> None:
    with gone_after(three.add_learner()) as node:
        other.kill()
        node.data = other.nodes[0].data
        node.start(wait=False)
        three.until(lambda: "pass an empty --data-dir" in node.log_text())
        assert f"{node.data} belongs to the group " in node.log_text()
        assert "belongs to another group" in refused(three, "add", node.address)
    other.nodes[0].start()


def test_data_directory_of_removed_member_is_refused(three: Cluster) -> None:
    """Its id is retired, whether it starts with its old options or as a learner."""
    removed = three.nodes[2]
    assert not removed.running
    removed.start(wait=False)
    assert "replica 3 was removed from the group" in ended(removed, 6)
    with gone_after(three.add_learner()) as node:
        node.data, node.options = removed.data, ("--listen", removed.address)
        node.start(wait=False)
        assert "start it on an empty data directory with --join" in ended(node, 6)


def test_member_with_lost_disk_rejoins_only_by_operator_command(three: Cluster) -> None:
    """It must not resume its old place by itself. After the operator's command it gets a new id."""
    leader = three.leader()
    victim = next(node for node in three.nodes if node.running and node is not leader)
    was = victim.id_known
    victim.kill()
    victim.data.rename(victim.data.with_name("lost"))
    victim.joins = leader.address
    victim.start(wait=False)
    message = f"if its data is gone, run `dthreading members replace {was} {victim.address} --servers "
    three.until(lambda: "has lost its disk" in victim.log_text())
    assert message in refused(three, "add", victim.address)
    highest = max(ids(three))
    assert f"is a member: replica {highest + 1}" in done(three, "replace", str(was), victim.address)
    victim.wait_ready()
    assert was not in ids(three)
    assert highest + 1 in ids(three)


def test_member_started_at_other_address_is_refused(three: Cluster) -> None:
    """The others would not find it."""
    last = three.nodes[-1]
    last.kill()
    with gone_after(three.add_learner()) as node:
        node.data = last.data
        node.start(wait=False)
        assert f"at {last.address}, but this one was started at" in ended(node, 2)
        result = server(
            "--listen", "127.0.0.1:0", "--data-dir", str(last.data), "--secret-file", str(three.secret_file)
        )
        assert result.returncode == 2
        assert f"at {last.address}, but this one was started at" in result.stderr
    last.start()


# --- what else goes wrong ------------------------------------------------------------------------------------------


def test_join_between_durable_and_in_memory_is_refused(three: Cluster, tmp_path: Path) -> None:
    with Cluster(1, memory=True) as forgetful:
        forgetful.terms.memory = False
        with gone_after(forgetful.add_learner()) as node:
            node.start(wait=False)
            said = ended(node, 2)
            assert f"{forgetful.nodes[0].address} and its group keep nothing on disk (--memory)" in said
            assert f"a data directory, {node.data}" in said
            assert "start it with --memory" in said
    three.terms.memory = True
    try:
        with gone_after(three.add_learner()) as node:
            node.start(wait=False)
            said = ended(node, 2)
            assert "keep their state on disk, and this replica was started with --memory" in said
            assert "start it with --data-dir" in said
    finally:
        three.terms.memory = False


def test_concurrent_replace_of_one_member_keeps_group_size(three: Cluster) -> None:
    """One operator is told that the other was first. Either way the group keeps its size."""
    before = ids(three)
    victim = before[0]
    first, second = three.add_learner(), three.add_learner()
    for node in (first, second):
        node.listen()
    commands = [members_command(three, "replace", str(victim), node.address) for node in (first, second)]
    ended_with = [command.communicate(timeout=60) for command in commands]
    codes = [command.returncode for command in commands]
    assert 0 in codes, ended_with
    loser = codes.index(2) if 2 in codes else None
    if loser is not None:
        (message,) = [line for line in ended_with[loser][1].splitlines() if not line.startswith("waiting: ")]
        told = (
            f"the place of replica {victim}",
            "nobody can take its place",
            f"`dthreading members remove {victim} --servers ",
        )
        assert any(words in message for words in told), message
        done(three, "remove", (first, second)[loser].address)
    else:  # the second came after the change, so it added a member and was told so
        done(three, "remove", second.address)
    assert victim not in ids(three)
    assert len(ids(three)) == len(before)


def members_command(cluster: Cluster, *arguments: str) -> subprocess.Popen[str]:
    """Start `dthreading members ...` without waiting for it."""
    servers = ",".join(node.address for node in cluster.nodes if node.running)
    return subprocess.Popen(
        [sys.executable, "-m", "dthreading.commands", "members", *arguments],
        env=cluster.client_environment(DTHREADING_SERVERS=servers),
        cwd=ROOT,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def test_stale_member_started_with_new_list_uses_stored_members() -> None:
    """It logs that it does not know that list, and uses the members in its directory."""
    with Cluster(3) as cluster:
        away = cluster.nodes[2]
        away.kill()
        new = joined(cluster)
        done(cluster, "replace", cluster.nodes[0].address, new.address)
        assert cluster.nodes[0].wait() == 6
        present = [node.address for node in cluster.nodes if node.running or node is away]
        away.options = ("--cluster", ",".join(present))
        away.start(wait=False)
        newest = new.ask("status")["chosen"]
        cluster.until(lambda: away.ask("status")["applied"] >= newest)
        assert away.ask("status")["replica"] == 3, "it must keep its id"
        assert "which have never been the members of this replica's group" in away.log_text()


@pytest.mark.parametrize("came", ["with a list", "by joining"])
def test_stored_members_override_command_line_options(came: str, other: Cluster, nobody: str) -> None:
    """The options may be outdated, or an attempt to keep them current."""
    with Cluster(3 if came == "with a list" else 1) as cluster:
        if came == "by joining":
            done(cluster, "add", joined(cluster).address, joined(cluster).address)
        first, second, node = cluster.nodes
        was = node.ask("status")
        forgetful = Cluster(1, memory=True)
        forgetful.terms.secret_file = cluster.secret_file
        node.joins = cluster.terms.formed_with = ""
        with forgetful:
            for node.options in (
                (),
                ("--join", other.address),
                ("--join", forgetful.address),
                ("--join", nobody),
                ("--join", node.address),
                ("--replace", "2"),
                ("--cluster", f"{first.address},{second.address},{nobody}"),
                ("--cluster", f"{node.address},{second.address}", "--join", first.address),
            ):
                node.kill()
                node.log_file.unlink()
                node.start()
                # It checks for the leader after a second, long after the replica that it was told to join has answered.
                cluster.until(lambda: " leads\n" in node.log_text())
                now = node.ask("status")
                assert (now["cluster"], now["replica"]) == (was["cluster"], was["replica"]), node.options
        node.kill()
        everywhere = node.address.replace("127.0.0.1", "0.0.0.0")
        for words, listens in (
            ((), node.address),
            (("--join", nobody), node.address),
            (("--listen", everywhere), everywhere),
        ):
            options = parse(["--data-dir", str(node.data), *words], {})
            with open_storage(options) as storage:
                options = apply_stored_placement(options, storage)
            assert (str(options.address), str(options.listen)) == (node.address, listens)

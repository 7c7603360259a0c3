# SPDX-License-Identifier: Apache-2.0
"""What real replicas log during an outage or after data loss."""

import shutil
import signal

import pytest

from tests.cluster import Cluster, Node
from tests.command_runner import run


@pytest.mark.deep
def test_outage_is_logged_by_every_replica() -> None:
    """One process is stopped, which keeps its connections; then a majority is gone, and comes back."""
    with Cluster(3, memory=False) as cluster:
        leader = cluster.leader()
        stopped, killed = (node for node in cluster.nodes if node is not leader)
        cluster.until(lambda: "this replica leads" in leader.log_text())
        cluster.until(lambda: f"replica {leader.number} leads" in killed.log_text())
        stopped.signal(signal.SIGSTOP)
        silent = f"does not hear replica {stopped.number} at {stopped.address}: "
        cluster.until(lambda: silent in leader.log_text())
        killed.kill()
        cluster.until(lambda: "the majority is lost. 1 of the 3 members is in reach" in leader.log_text())
        stopped.signal(signal.SIGCONT)
        cluster.until(lambda: "hears a leader again, after " in leader.log_text())
        cluster.until(lambda: f"replica {stopped.number} at {stopped.address} is back, after " in leader.log_text())
        killed.start()


def status(cluster: Cluster) -> str:
    """The problems that `dthreading status` prints. It exits with 1 if there are any."""
    servers = ",".join(node.address for node in cluster.nodes if node.running)
    done = run(["-m", "dthreading.commands", "status"], cluster.client_environment(DTHREADING_SERVERS=servers))
    assert done.returncode == bool(done.stderr), done.stderr
    return done.stderr


def restart_without_data(node: Node) -> None:
    """Kills the replica, deletes its data, and starts it with the same options."""
    node.kill()
    shutil.rmtree(node.data)
    node.start(wait=False)


def grown(cluster: Cluster) -> list[Node]:
    """Grows a group of one to three members."""
    learners = [cluster.add_learner(cluster.nodes[0].address).listen() for _ in range(2)]
    assert cluster.members("add", *(node.address for node in learners)).returncode == 0
    return cluster.nodes


@pytest.mark.deep
@pytest.mark.parametrize("whom_it_joined", ["runs", "is gone"])
def test_data_loss_of_joined_member_is_reported_with_working_fix(whom_it_joined: str, nobody: str) -> None:
    """The advice is logged once and shown by `status`. Following it repairs the group, also a second time."""
    with Cluster(1) as cluster:
        first, _, victim = grown(cluster)
        victim.joins = victim.joins if whom_it_joined == "runs" else nobody
        for _ in range(2):
            was = victim.ask("status")["replica"]
            restart_without_data(victim)
            advice = f"run `dthreading members replace {was} {victim.address} --servers "
            silence = f"does not hear replica {was} at "
            cluster.until(lambda: advice in victim.log_text() and silence in first.log_text())
            assert advice in status(cluster)
            assert victim.log_text().count(advice) == 1
            assert first.log_text().count(f"linked to replica {was} ") < 10, "not with each try"
            assert cluster.members("replace", str(was), victim.address).returncode == 0
            victim.wait_ready()
            cluster.until(lambda: not status(cluster))


@pytest.mark.deep
def test_second_data_loss_of_founding_member_names_current_id() -> None:
    """Its `--cluster` list implies its original id, which is no longer in the group."""
    with Cluster(3) as cluster:
        victim = cluster.nodes[2]
        victim.joins, victim.options = cluster.nodes[0].address, ("--replace", "3")
        restart_without_data(victim)
        victim.wait_ready()
        victim.joins, victim.options = "", ("--cluster", ",".join(node.address for node in cluster.nodes))
        restart_without_data(victim)
        assert victim.wait() == 5
        assert victim.log_text().rstrip().endswith("--replace 4.")


@pytest.mark.deep
def test_data_loss_of_sole_founder_advises_join_and_replace() -> None:
    """It founds a second group at the same address, and stops once the first one reaches it."""
    with Cluster(1) as cluster:
        victim, other, _ = grown(cluster)
        restart_without_data(victim)
        assert victim.wait() == 5
        advice = "start it with --join and the address of another member, and --replace 1. Give it an empty directory"
        assert advice in victim.log_text()
        victim.joins, victim.options = other.address, ("--replace", "1")
        shutil.rmtree(victim.data)
        victim.start()
        cluster.until(lambda: not status(cluster))


@pytest.mark.deep
def test_sole_founder_that_has_restarted_in_its_second_group_advises_join_and_replace() -> None:
    """That group has a past by then, so it keeps running."""
    with Cluster(1) as cluster:
        victim, *others = grown(cluster)
        for node in others:
            node.kill()
        restart_without_data(victim)
        victim.wait_ready()
        victim.kill()
        for node in victim, *others:
            node.start(wait=False)
        advice = "start it on an empty directory with --join and --replace 1"
        cluster.until(lambda: advice in victim.log_text())
        assert advice in status(cluster)

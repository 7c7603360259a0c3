# SPDX-License-Identifier: Apache-2.0
"""Starts, asks and upgrades groups that run the code of a release, or today's."""

import subprocess
from pathlib import Path

import pytest

from dthreading.wire.versions import MACHINE_VERSION
from tests.cluster import Cluster, Node
from tests.system.released import revisions
from tests.system.released.revisions import ROOT


def releases_since(first: str = "0.1.0-early") -> pytest.MarkDecorator:
    """Run a test for that release and each later one. All but the oldest and the newest are deep."""
    oldest, *between, newest = revisions.since(first)
    deep = [pytest.param(release, marks=pytest.mark.deep) for release in between]
    return pytest.mark.parametrize("release", [oldest, *deep, newest])


def group(tree: Path, size: int = 1, *, memory: bool = False, kind: type[Cluster] = Cluster) -> Cluster:
    """Return a cluster, not yet started, that runs the code of a tree."""
    cluster = kind(size, memory=memory)
    cluster.terms.environment |= revisions.environment(tree)
    return cluster


def typed(cluster: Cluster, tree: Path, *words: str) -> str:
    """Run that version's `dthreading` against the running replicas, and return its output."""
    servers = ",".join(node.address for node in cluster.nodes if node.running)
    environment = cluster.client_environment(DTHREADING_SERVERS=servers, **revisions.environment(tree))
    command = [*revisions.command(tree, "dthreading"), *words]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def restarted(cluster: Cluster, node: Node, tree: Path) -> None:
    """Restart that replica with the code of a tree."""
    assert node.stop() == 0
    cluster.terms.environment |= revisions.environment(tree)
    node.start()


def upgraded(cluster: Cluster, node: Node) -> None:
    """Restart that replica with the current code."""
    restarted(cluster, node, ROOT)


def wait_for_newest_machine_version(cluster: Cluster) -> None:
    """Wait until every running replica has applied the upgrade to today's machine version."""
    cluster.until(lambda: machine_versions(cluster) == {MACHINE_VERSION})


def machine_versions(cluster: Cluster) -> set[int]:
    """Return the machine versions at which the running replicas are."""
    return {node.ask("status")["group_machine_version"] for node in cluster.nodes if node.running}


def wait_for_equal_states(cluster: Cluster) -> None:
    """Wait until the running replicas have applied the same entries, with the same digest."""

    def states() -> set[tuple[int, str]]:
        statuses = [node.ask("status") for node in cluster.nodes if node.running]
        return {(status["applied"], status["digest"]) for status in statuses}

    cluster.until(lambda: len(states()) == 1)

# SPDX-License-Identifier: Apache-2.0
"""Starts, asks and upgrades groups that run the code of a release, or today's."""

from __future__ import annotations

import subprocess
from pathlib import Path

from dthreading.wire.versions import MACHINE_VERSION
from tests.cluster import Cluster, Node
from tests.system.released import revisions
from tests.system.released.revisions import ROOT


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


def upgraded(cluster: Cluster, node: Node) -> None:
    """Restart that replica with the current code."""
    assert node.stop() == 0
    cluster.terms.environment |= revisions.environment(ROOT)
    node.start()


def wait_for_newest_machine_version(cluster: Cluster) -> None:
    """Wait until every replica has applied the upgrade to today's machine version."""
    cluster.until(lambda: all(node.ask("status")["group_machine_version"] == MACHINE_VERSION for node in cluster.nodes))

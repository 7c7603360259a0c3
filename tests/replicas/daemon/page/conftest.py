# SPDX-License-Identifier: Apache-2.0
"""Fixtures: one group per test module whose replicas serve the status page, and client programs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs


@pytest.fixture(scope="module")
def group() -> Iterator[Cluster]:
    cluster = Cluster(3, memory=True)
    for node, zone in zip(cluster.nodes, ("north", "east", "west"), strict=True):
        node.options = ("--page", "127.0.0.1:0", "--zone", zone)
    with cluster:
        yield cluster


@pytest.fixture
def programs(group: Cluster, tmp_path: Path) -> Iterator[Programs]:
    with Programs(group.client_environment(DTHREADING_LEASE="600", DTHREADING_NAMESPACE="shop"), tmp_path) as all_:
        yield all_
    group.until(lambda: not any(one["label"].endswith(tuple("0123456789")) for one in group.leader().ask("sessions")))

# SPDX-License-Identifier: Apache-2.0
"""One group of three durable replicas for each file of tests; a namespace, a folder and a starter for each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Group, Programs


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as three:
        yield three


@pytest.fixture
def group(cluster: Cluster, request: pytest.FixtureRequest) -> Group:
    """The module's group, healed at the start of each test."""
    cluster.mend()
    return Group(cluster, request.node.name)


@pytest.fixture
def start(group: Group, tmp_path: Path) -> Iterator[Programs]:
    """Starts programs against the group."""
    programs = Programs(group.environment(), tmp_path)
    yield programs
    programs.close()

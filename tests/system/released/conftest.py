# SPDX-License-Identifier: Apache-2.0
"""Fixtures that unpack the released code once per test process, and start programs on it."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs
from tests.system.released import revisions

PATIENCE_S = "120"
"""A lease that is long enough for any busy machine."""


@pytest.fixture(scope="session")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """A function that returns the folder with the code of a revision."""

    @functools.cache
    def folder(revision: str) -> Path:
        try:
            return revisions.unpack(revision, tmp_path_factory.mktemp("released"))
        except revisions.NoSuchRevisionError as error:
            pytest.skip(f"the released code cannot be had here, so nothing is compared with it: {error}")

    return folder


@pytest.fixture
def released(release: str, unpacked: Callable[[str], Path]) -> Path:
    """The code of the test's parameter `release`; see `groups.releases_since`."""
    return unpacked(revisions.RELEASES[release])


@pytest.fixture(scope="session")
def first_release(unpacked: Callable[[str], Path]) -> Path:
    """The first release, for data that only it has stored."""
    return unpacked(revisions.FIRST)


@pytest.fixture(scope="session")
def previous_release(unpacked: Callable[[str], Path]) -> Path:
    """The latest release, which alone runs beside today's code."""
    return unpacked(revisions.PREVIOUS)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[[Cluster, Path], Programs]]:
    """Starts programs on the code of a tree, against a group."""
    made = []

    def programs(cluster: Cluster, tree: Path) -> Programs:
        folder = tmp_path / str(len(made))
        folder.mkdir()
        environment = cluster.client_environment(DTHREADING_LEASE=PATIENCE_S, **revisions.environment(tree))
        made.append(Programs(environment, folder))
        return made[-1]

    yield programs
    for each in made:
        each.close()

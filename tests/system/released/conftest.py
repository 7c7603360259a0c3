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


@pytest.fixture(scope="session", params=revisions.RELEASES)
def released(request: pytest.FixtureRequest, unpacked: Callable[[str], Path]) -> Path:
    """Each release in turn."""
    return unpacked(revisions.RELEASES[request.param])


@pytest.fixture(scope="session", params=revisions.WITH_WORKERS)
def release_with_workers(request: pytest.FixtureRequest, unpacked: Callable[[str], Path]) -> Path:
    """Each release from 0.2.0 on, which stores the objects of users' classes in today's way."""
    return unpacked(revisions.RELEASES[request.param])


@pytest.fixture(scope="session")
def first_release(unpacked: Callable[[str], Path]) -> Path:
    """The first release, for behaviour that only it has."""
    return unpacked(revisions.FIRST)


@pytest.fixture(scope="session")
def previous_release(unpacked: Callable[[str], Path]) -> Path:
    """The latest release, from which groups are upgraded."""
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

# SPDX-License-Identifier: Apache-2.0
"""Fixtures that unpack the released code once per test process, and start programs on it."""

import functools
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs
from tests.system.released import revisions

PATIENCE_S = "120"
"""A lease that is long enough for any busy machine."""


def unpack(revision: str, folders: pytest.TempPathFactory) -> Path:
    try:
        return revisions.unpack(revision, folders.mktemp("released"))
    except revisions.NoSuchRevisionError as error:
        pytest.skip(f"the released code cannot be had here, so nothing is compared with it: {error}")


@pytest.fixture(scope="session")
def unpacked(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """A function that returns the folder with the code of a revision, which runs on this interpreter."""
    return functools.cache(lambda revision: unpack(revision, tmp_path_factory))


@pytest.fixture(scope="session")
def former(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """A function that returns the folder with the code of a release, which runs on the Python of its time."""
    command = [revisions.ROOT / ".ci" / "find-python", revisions.FORMER_PYTHON]
    found = subprocess.run(command, capture_output=True, text=True, check=False)
    if found.returncode:
        pytest.skip(f"CPython {revisions.FORMER_PYTHON} is not on this machine, so no release can store data with it")

    @functools.cache
    def folder(release: str) -> Path:
        tree = unpack(revisions.RELEASES[release], tmp_path_factory)
        if revisions.version(tree) <= revisions.LAST_ON_FORMER_PYTHON:
            revisions.use_interpreter(tree, found.stdout.strip())
        return tree

    return folder


@pytest.fixture
def released(release: str, former: Callable[[str], Path]) -> Path:
    """The code of the test's parameter `release`; see `groups.releases_since`."""
    return former(release)


@pytest.fixture(scope="session")
def first_release(former: Callable[[str], Path]) -> Path:
    """The first release, for data that only it has stored."""
    return former("0.1.0-early")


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

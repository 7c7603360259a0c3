# SPDX-License-Identifier: Apache-2.0
"""The group that CPython's suites run against: three durable replicas, or with `--group local` one in this process."""

from __future__ import annotations

import gc
import importlib.util
import os
import subprocess
import weakref
from typing import TYPE_CHECKING
from unittest import mock

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

CALLS_SECONDS_MAX = 600
"""For the one test that makes some 20 000 calls one after the other: 20 s where nothing else runs, and more than the
usual limit on a machine that is shared by many."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--group", choices=("replicas", "memory", "local"), default="replicas",
        help="three replicas as processes (the default), the same without disks, or one inside this process",
    )  # fmt: skip
    parser.addoption("--borrow-suites", metavar="PYTHON", help="whose suites to run where this Python ships none")


def pytest_configure(config: pytest.Config) -> None:
    """Builds by conda-forge have `test.support`, and none of the tests."""
    lender = config.getoption("--borrow-suites")
    if lender and importlib.util.find_spec("test") and not importlib.util.find_spec("test.lock_tests"):
        import test

        folder = subprocess.check_output([lender, "-I", "-c", "import test; print(*test.__path__)"], text=True).strip()
        test.__path__.append(folder)
        print(f"this Python ships no suites: those in {folder} are run")


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.name == "test_reentrancy":
            item.add_marker(pytest.mark.timeout(CALLS_SECONDS_MAX))


@pytest.fixture(scope="session", autouse=True)
def _group(request: pytest.FixtureRequest) -> Iterator[None]:
    """All tests share a group and a client. Its service thread is there before the first test, since the suites count
    threads.
    """
    os.environ["DTHREADING_NAMING"] = "auto"
    kind = request.config.getoption("--group")
    if kind == "local":
        from dthreading.testing import local

        with local.group() as group:
            _warm_up()
            yield
            assert not group.faults
        return
    from tests.cluster import Cluster

    with Cluster(3, memory=kind == "memory") as cluster:
        os.environ.update(cluster.client_environment())
        cluster.leader()
        _warm_up()
        yield
        from dthreading._client.calls import runtime

        collect_all()
        runtime.client().close()


@pytest.fixture(autouse=True)
def _shared_from_the_start(request: pytest.FixtureRequest) -> Iterator[None]:
    """Private objects stay in this process. Those of suites that are `shared` are the group's."""
    from dthreading._client.proxies import proxy

    with mock.patch.dict(proxy.local_class_of, clear=getattr(request.cls, "shared", False)):
        yield


def collect_all() -> None:
    """Runs all finalizers: test_reentrancy leaves thousands of objects behind that put into its queue when they go.

    `gc.collect()` does nothing while another thread collects, and that may be ours, amid those very objects.
    A cycle that is made only now goes with the collection after that.
    """

    class Cycle:
        def __init__(self) -> None:
            self.itself = self

    gone = weakref.ref(Cycle())
    while gone() is not None:
        gc.collect()


def _warm_up() -> None:
    import dthreading

    with dthreading.Lock():
        pass

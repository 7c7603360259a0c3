# SPDX-License-Identifier: Apache-2.0
"""The group that CPython's suites run against: three durable replicas, or with `--group local` one in this process."""

import gc
import os
import sys
import sysconfig
import weakref
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

FETCHED_SUITES = Path(__file__).resolve().parents[2] / "build/suites" / sysconfig.get_python_version()
"""Where .ci/run puts the suites, since most builds of CPython lack them."""

CALLS_SECONDS_MAX = 600
"""The timeout for the one test that makes about 20 000 sequential calls.

It takes 20 s on an idle machine, and exceeds the usual limit on a busy one.
"""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--group", choices=("replicas", "memory", "local"), default="replicas",
        help="three replicas as processes (the default), the same without disks, or one inside this process",
    )  # fmt: skip


def pytest_configure() -> None:
    if FETCHED_SUITES.is_dir():
        sys.path.insert(0, str(FETCHED_SUITES))  # multiprocessing passes this path on to its children


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.name == "test_reentrancy":
            item.add_marker(pytest.mark.timeout(CALLS_SECONDS_MAX))


def pytest_collection_finish() -> None:
    """Freezes the collected tests, since the suites collect garbage after each test."""
    gc.collect()
    gc.freeze()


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
        from dthreading._client.transport import runtime

        collect_all()
        runtime.client().close()


@pytest.fixture(autouse=True)
def _shared_from_the_start(request: pytest.FixtureRequest) -> Iterator[None]:
    """Shares private objects from the start, for the suites that are marked `shared`."""
    from dthreading._client.handles.proxy_handle import ProxyHandle

    with mock.patch.object(ProxyHandle, "_dthreading_may_be_local", not getattr(request.cls, "shared", False)):
        yield


def collect_all() -> None:
    """Runs all finalizers, since test_reentrancy leaves thousands of objects that put into its queue when collected.

    `gc.collect()` does nothing while another thread is collecting, which our service thread may be. A cycle that is
    created now is freed only by the collection after that.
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

# SPDX-License-Identifier: Apache-2.0
"""Fixtures: a state machine with a leader (`bench`) and two client sessions (`ann`, `bob`), and its restored twins."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from dthreading.wire.versions import MACHINE_VERSION
from tests.replicas.machine.harness import Bench, Client, bench_of
from tests.replicas.machine.restored_twin import checking_twins


@pytest.fixture(autouse=True)
def _restored_twins(request: pytest.FixtureRequest) -> Iterator[None]:
    """To save time, a test that runs at two machine versions has twins at the first only among the deep tests."""
    is_deep = os.environ.get("TWINS") == "deep"
    is_first_version = hasattr(request.node, "callspec") and request.node.callspec.params.get("bench") == 1
    if request.node.get_closest_marker("no_twins") or (is_first_version and not is_deep):
        yield
        return
    with checking_twins(is_deep=is_deep):
        yield


@pytest.fixture(params=[pytest.param(1, id=pytest.HIDDEN_PARAM), pytest.param(MACHINE_VERSION, id="newest")])
def bench(request: pytest.FixtureRequest) -> Bench:
    """At the first machine version, whose logs must still replay, and at the one that ships."""
    return bench_of(request.param)


@pytest.fixture(params=[MACHINE_VERSION - 1, MACHINE_VERSION], ids=[pytest.HIDDEN_PARAM, "newest"])
def served_version(request: pytest.FixtureRequest) -> int:
    """The machine version of a group that is not upgraded yet, and that of a new one."""
    return request.param


@pytest.fixture
def ann(bench: Bench) -> Client:
    return bench.open("ann")


@pytest.fixture
def bob(bench: Bench) -> Client:
    return bench.open("bob")

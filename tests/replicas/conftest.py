# SPDX-License-Identifier: Apache-2.0
"""Fixtures: a state machine with a leader (`bench`) and two client sessions (`ann`, `bob`), and its restored twins."""

import os
from collections.abc import Iterator

import pytest

from tests.replicas.machine.harness import Bench, Client, bench_of
from tests.replicas.machine.restored_twin import checking_twins


@pytest.fixture(autouse=True)
def _restored_twins(request: pytest.FixtureRequest) -> Iterator[None]:
    if request.node.get_closest_marker("no_twins"):
        yield
        return
    with checking_twins(is_deep=os.environ.get("TWINS") == "deep"):
        yield


@pytest.fixture
def bench() -> Bench:
    return bench_of()


@pytest.fixture
def ann(bench: Bench) -> Client:
    return bench.open("ann")


@pytest.fixture
def bob(bench: Bench) -> Client:
    return bench.open("bob")

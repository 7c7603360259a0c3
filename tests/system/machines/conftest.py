# SPDX-License-Identifier: Apache-2.0
"""Fixtures for test machines without a running group: these tests start their own, as operators do."""

from collections.abc import Iterator

import pytest

from dthreading.testing.machines import Machines
from tests.pytest_runs import require_machines


@pytest.fixture
def machines() -> Iterator[Machines]:
    require_machines()
    with Machines() as made:
        yield made
        print(made.story())  # shown if the test has failed

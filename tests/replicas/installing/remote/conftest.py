# SPDX-License-Identifier: Apache-2.0
"""A fixture that gives each test its own SSH hosts."""

from collections.abc import Iterator

import pytest

from tests.ssh_hosts import Simulation, new_simulation


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with new_simulation() as made:
        yield made

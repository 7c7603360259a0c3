# SPDX-License-Identifier: Apache-2.0
"""A fixture that gives each test its own SSH hosts."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.ssh_hosts import World, new_world


@pytest.fixture
def world() -> Iterator[World]:
    with new_world() as made:
        yield made

# SPDX-License-Identifier: Apache-2.0
"""Machines without a group, for the tests whose programs need none."""

from collections.abc import Iterator
from typing import Any

import pytest

from dthreading.testing import NotHere
from dthreading.testing.machines import Machines


@pytest.fixture
def machines() -> Iterator[Machines]:
    with Machines() as made:
        yield made


def with_clocks(machines: Machines, *names: str) -> Any:
    try:
        return machines(*names, clocks=True)
    except NotHere as reason:
        pytest.skip(str(reason))

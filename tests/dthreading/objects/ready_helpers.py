# SPDX-License-Identifier: Apache-2.0
"""A group inside the test's process, its clock, and an item, for the tests of the ready-made classes."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from dthreading.testing import local
from dthreading.testing.local.local_group import LocalGroup


@pytest.fixture
def group() -> Iterator[LocalGroup]:
    with local.group() as group:
        yield group
        assert not group.faults


def later(group: LocalGroup, seconds: float) -> None:
    group.clock.advance(seconds)
    group.tell_time()


@dataclass
class Picture:
    path: str

# SPDX-License-Identifier: Apache-2.0
"""Machines as users' tests have them, but without a group: these tests start theirs on them, as operators do."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from dthreading.testing.machines import Machines
from tests.pytest_runs import need_machines


@pytest.fixture
def machines() -> Iterator[Machines]:
    need_machines()
    with Machines() as made:
        yield made
        print(made.story())  # shown if the test has failed

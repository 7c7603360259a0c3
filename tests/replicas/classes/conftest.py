# SPDX-License-Identifier: Apache-2.0
"""A fixture for the tests in which a class changes."""

import pytest

from dthreading.objects import named
from dthreading.testing import local
from tests.replicas.classes.deploys import deploy


@pytest.fixture
def shop(tmp_path):
    """Returns an object of an in-process group, as a program with that version of its class has it."""
    with local.group() as group:
        yield lambda *arguments, called="it", **more: named(called, deploy(tmp_path, *arguments, **more))
        assert not group.faults

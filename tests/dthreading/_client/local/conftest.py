# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of private objects."""

import pytest

from dthreading._client.proxies import local


@pytest.fixture
def _no_other_local_objects():
    """Hides the local objects that other tests have left, which a fork would share."""
    others = set(local.local_objects)
    local.local_objects.clear()
    yield
    local.local_objects.update(others)

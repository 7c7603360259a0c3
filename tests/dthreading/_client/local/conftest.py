# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of private objects."""

import pytest

from dthreading._client.proxies import local


@pytest.fixture
def _no_other_local_objects():
    """A fork would share what other tests have left."""
    others = set(local.local_objects)
    local.local_objects.clear()
    yield
    local.local_objects.update(others)

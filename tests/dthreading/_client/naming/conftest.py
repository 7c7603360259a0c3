# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of names."""

import pytest

from dthreading._client.naming import names as naming


@pytest.fixture
def _no_names_taken(monkeypatch):
    """No call site has named an object yet, and the naming mode is the default."""
    monkeypatch.setattr(naming, "_taken", set())
    monkeypatch.delenv("DTHREADING_NAMING", raising=False)

# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the warnings about copies."""

import pytest

from dthreading._client.process import logger
from dthreading.objects import returned_copies


@pytest.fixture(autouse=True)
def _no_earlier_copies(monkeypatch):
    monkeypatch.setattr(logger, "_printed", {})
    _forget_copies()
    yield
    _forget_copies()


def _forget_copies():
    returned_copies.watched.clear()
    returned_copies.older.clear()

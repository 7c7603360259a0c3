# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the warnings about copies."""

import pytest

from dthreading._client.process import printed_warnings
from dthreading.objects import dropped_copies


@pytest.fixture(autouse=True)
def _no_earlier_copies(monkeypatch):
    monkeypatch.setattr(printed_warnings, "_printed", {})
    _forget_copies()
    yield
    _forget_copies()


def _forget_copies():
    dropped_copies.watched.clear()
    dropped_copies.older.clear()

# SPDX-License-Identifier: Apache-2.0
"""Reads captured log records, without those that other modules' threads and finalizers have logged meanwhile."""

from types import ModuleType

import pytest


def logged_by(module: ModuleType, caplog: pytest.LogCaptureFixture) -> list[str]:
    """Each record of that module as "LEVEL: message"."""
    return [f"{one.levelname}: {one.getMessage()}" for one in caplog.records if one.pathname == module.__file__]

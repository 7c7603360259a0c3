# SPDX-License-Identifier: Apache-2.0
"""Logging a replica's warnings about objects."""

import pytest

from dthreading._client.process import logger
from tests.dthreading._client.log_messages import logged_by


@pytest.fixture(autouse=True)
def _nothing_logged(monkeypatch):
    monkeypatch.setattr(logger, "_logged", set())


def test_report_logs_each_text_once(caplog):
    for text in ("100%s full", "other", "100%s full"):
        logger.report(text)
    assert logged_by(logger, caplog) == ["WARNING: 100%s full", "WARNING: other"]


def test_report_stops_at_limit(caplog):
    for number in range(logger.NOTICES_MAX + 1):
        logger.report(f"lock {number}")
    assert len(logged_by(logger, caplog)) == logger.NOTICES_MAX

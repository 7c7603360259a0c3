# SPDX-License-Identifier: Apache-2.0
"""The server whose disk a test can slow down."""

import sys
from types import SimpleNamespace

import pytest

from dthreading.testing import slow_disk
from replicas import cli
from replicas.storage import disk


@pytest.fixture
def steps(tmp_path, monkeypatch):
    """Runs the program up to where the server would start, and then records its sleeps and syncs."""
    recorded = []
    monkeypatch.setattr(sys, "argv", ["slow_disk", "--data-dir", str(tmp_path / "data")])
    monkeypatch.setattr(cli, "main", lambda: 0)
    monkeypatch.setattr(disk, "TRUSTED", disk.TRUSTED)
    monkeypatch.setattr(disk, "_sync_file", lambda _: recorded.append("sync"))
    monkeypatch.setattr(slow_disk, "time", SimpleNamespace(sleep=recorded.append))
    slow_disk._main()
    return recorded


def test_each_sync_waits_for_delay_that_is_set_at_that_moment(steps, tmp_path):
    for seconds in 0, 0.5, 2, 0:
        slow_disk.set_delay(tmp_path / "data", seconds)
        disk._sync_file(3)
    assert steps == ["sync", 0.5, "sync", 2, "sync", "sync"]
    assert not list(tmp_path.iterdir())


def test_delay_of_another_directory_has_no_effect(steps, tmp_path):
    slow_disk.set_delay(tmp_path / "other", 1)
    disk._sync_file(3)
    assert steps == ["sync"]

# SPDX-License-Identifier: Apache-2.0
"""Notifications for systemd."""

from unittest.mock import MagicMock

import pytest

from replicas.daemon import readiness
from replicas.daemon.readiness import notify_supervisor


@pytest.mark.parametrize("path", ["", "relative", "/does/not/exist"])
def test_notify_supervisor_ignores_missing_socket(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    if path:
        monkeypatch.setenv("NOTIFY_SOCKET", path)
    notify_supervisor("READY=1")


def test_timeout_is_logged_as_such(monkeypatch: pytest.MonkeyPatch) -> None:
    """A socket's timeout has no errno."""
    sockets = MagicMock()
    sockets.socket().__enter__().sendto.side_effect = TimeoutError("timed out")
    lines = []
    monkeypatch.setenv("NOTIFY_SOCKET", "/busy")
    monkeypatch.setattr(readiness, "IS_LINUX", True)
    monkeypatch.setattr(readiness, "socket", sockets)
    monkeypatch.setattr(readiness.log, "debug", lambda text, *values: lines.append(text % values))
    notify_supervisor("READY=1")
    assert lines == ["sd_notify to /busy failed: timed out"]

# SPDX-License-Identifier: Apache-2.0
"""Notifications for systemd."""

from unittest.mock import MagicMock

import pytest

from replicas.daemon.process import supervisor
from replicas.daemon.process.supervisor import notify_supervisor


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
    monkeypatch.setattr(supervisor, "IS_LINUX", True)
    monkeypatch.setattr(supervisor, "socket", sockets)
    monkeypatch.setattr(supervisor.log, "debug", lambda text, *values: lines.append(text % values))
    notify_supervisor("READY=1")
    assert lines == ["sd_notify to /busy failed: timed out"]

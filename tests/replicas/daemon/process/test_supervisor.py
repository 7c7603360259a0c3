# SPDX-License-Identifier: Apache-2.0
"""Notifications for systemd."""

from __future__ import annotations

import pytest

from replicas.daemon.process.supervisor import notify_supervisor


@pytest.mark.parametrize("path", ["", "relative", "/does/not/exist"])
def test_notify_supervisor_ignores_missing_socket(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    if path:
        monkeypatch.setenv("NOTIFY_SOCKET", path)
    notify_supervisor("READY=1")

# SPDX-License-Identifier: Apache-2.0
"""Starting the client's service thread."""

from __future__ import annotations

import threading
import time

import pytest

from dthreading._client.connection import service
from dthreading._client.connection.service import Service
from dthreading._client.settings.config import Settings


class Turns(Service):
    """Ends with its first turn."""

    def turn(self, most_s: float = 0.0) -> None:
        self.stopped = True


class Interrupted(threading.Thread):
    """Ctrl-C strikes its starter when the system has the thread, and before anybody has its number."""

    def start(self) -> None:
        threading.Thread(target=self.run, name=self.name, daemon=True).start()
        raise KeyboardInterrupt


def test_service_thread_runs_if_its_start_was_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "Thread", Interrupted)
    served = Turns(Settings(servers=("127.0.0.1:1",), namespace="test"), "a test", time.monotonic)
    with pytest.raises(KeyboardInterrupt):
        served.start()
    assert served.ended.acquire(timeout=60)
    assert served.stopped
    assert not served.starting

# SPDX-License-Identifier: Apache-2.0
"""The thread that sends a leader's heartbeats over a second connection."""

import contextlib
import queue
import threading
from collections.abc import Iterator

import psycopg
import pytest

from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.postgres.daemon import Heartbeats

TIMEOUT_S = 60


class FakeTables:
    """Reports each step in `events`. A heartbeat returns or raises when the test puts its outcome into `outcomes`."""

    def __init__(self) -> None:
        self.events: queue.SimpleQueue[str] = queue.SimpleQueue()
        self.outcomes: queue.SimpleQueue[Exception | None] = queue.SimpleQueue()

    @contextlib.contextmanager
    def connect(self) -> Iterator[None]:
        self.thread = threading.current_thread()
        self.events.put("connect")
        try:
            yield
        finally:
            self.events.put("close")

    def send_heartbeat(self, connection: None, replica: int) -> None:
        self.events.put(f"beat {replica}")
        if error := self.outcomes.get(timeout=TIMEOUT_S):
            raise error

    def take(self, count: int) -> list[str]:
        return [self.events.get(timeout=TIMEOUT_S) for _ in range(count)]


def test_requests_during_heartbeat_become_one_more_and_idle_connection_closes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.postgres.daemon.LINGER_S", 0)
    tables = FakeTables()
    heartbeats = Heartbeats(tables, 7)
    heartbeats.send()
    assert tables.take(2) == ["connect", "beat 7"]
    for _ in range(3):
        heartbeats.send()
    for _ in range(2):
        tables.outcomes.put(None)
    assert tables.take(2) == ["beat 7", "close"]
    tables.thread.join()


@pytest.mark.parametrize("error", [psycopg.OperationalError("gone"), FatalError(ExitCode.FAILED, "another group")])
def test_error_ends_thread_quietly_and_next_heartbeat_reconnects(error: Exception) -> None:
    tables = FakeTables()
    heartbeats = Heartbeats(tables, 7)
    for _ in range(2):
        heartbeats.send()
        tables.outcomes.put(error)
        assert tables.take(3) == ["connect", "beat 7", "close"]
        tables.thread.join()

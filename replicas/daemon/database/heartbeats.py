# SPDX-License-Identifier: Apache-2.0
"""Sends a leader's heartbeats over a second connection while a large batch occupies the first.

Otherwise a follower would take over, be sent the same large call, and lose its term in the same way.
"""

import contextlib
import threading
from typing import Final

import psycopg

from replicas.daemon.database.tables import Tables
from replicas.daemon.process.exits import FatalError

__all__ = ["Heartbeats"]

LINGER_S: Final = 20.0
"""How long the connection is kept after the last heartbeat: less than the database's `idle_session_timeout`."""


class Heartbeats:
    """Sends heartbeats from a thread, which ends when none has been requested for a while.

    The daemon's loop requests each heartbeat, so a leader whose loop has stalled falls silent and is replaced.
    """

    def __init__(self, tables: Tables, replica: int) -> None:
        self._tables = tables
        self._replica = replica
        self._wanted = threading.Event()
        self._thread: threading.Thread | None = None

    def send(self) -> None:
        """Asks the thread to send one heartbeat. Does not block.

        Call it periodically: if the thread is just ending or its connection fails, only the next call starts a new one.
        """
        self._wanted.set()
        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=self._run, name="dthreading-heartbeats", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        # The log's own connection reports what is wrong with the database.
        with contextlib.suppress(psycopg.Error, FatalError), self._tables.connect() as connection:
            while self._wanted.wait(LINGER_S):
                self._wanted.clear()
                self._tables.send_heartbeat(connection, self._replica)

# SPDX-License-Identifier: Apache-2.0
"""Keeps the saving of a snapshot from running ahead of a synchronous standby.

The standby receives PostgreSQL's write-ahead log (WAL) in order, so a commit of our log waits for all earlier writes.
A snapshot is therefore saved in *steps*, and the standby must confirm each step before the next one begins.
"""

import time
from typing import Final

from replicas.daemon.database.dialing import DatabaseConnection

__all__ = ["STEP_BYTES_MIN", "Pacer"]

STEP_BYTES_MIN: Final = 256 * 1024
"""The size of the first step. Even at 1 Mbit/s, it reaches the standby before a request of the log times out."""

STEP_BYTES_MAX: Final = 4 * 1024 * 1024
"""A step may be a single value, which PostgreSQL copies several times on its way."""

DELAY_S: Final = 0.5
"""How much longer than the smallest step a step should delay the log. It is far below a request's timeout."""

BUSY_DELAY_S: Final = 1.0
"""How long a step may delay the log in order to keep up with large batches."""

STANDBY_S: Final = 60
"""Extends the timeout of a wait for the standby, which may first have to receive a large batch of the log."""

# A row lock is written to the WAL, so its commit waits for the standby. This lock blocks none of the log's statements.
_AWAIT_STANDBY: Final = "SELECT set_config('synchronous_commit', 'on', true) FROM dthreading_group FOR KEY SHARE"


class Pacer:
    """Chooses the size of the steps for one snapshot, and waits between them.

    Args:
        waits: False if steps would only lose time: there is no synchronous standby, or no call can be answered until
            the snapshot is saved.

    """

    def __init__(self, *, waits: bool) -> None:
        self.waits = waits
        self.step_bytes = STEP_BYTES_MIN if waits else STEP_BYTES_MAX
        """How much the next statement should write."""
        self._unconfirmed_bytes = 0
        self._batch_bytes = 0  # the size that matches the log's largest batch in this step
        self._latency_s = 0.0  # the part of a wait that smaller steps would only repeat

    @property
    def log_bytes(self) -> int:
        """How much of the log the next statement should delete: two batches, since the log may gain one meanwhile."""
        return max(self.step_bytes, 2 * self._batch_bytes)

    def note_append(self, size: int, took_s: float) -> None:
        """Lets the next step match a batch that the log has committed, or the log would outgrow its snapshots.

        Another thread may call this. A lost update only leaves one step smaller.
        """
        if took_s > BUSY_DELAY_S:
            size = int(size * BUSY_DELAY_S / took_s)
        self._batch_bytes = max(self._batch_bytes, size)

    def pace(self, connection: DatabaseConnection, wal_bytes: int) -> None:
        """Counts what a statement has written, and waits for the standby if that completes a step."""
        self._unconfirmed_bytes += wal_bytes
        if not self.waits or self._unconfirmed_bytes < self.step_bytes:
            return
        began_s = time.monotonic()
        connection.execute_slow(_AWAIT_STANDBY, extra_s=STANDBY_S)
        self._unconfirmed_bytes = 0
        self._resize(time.monotonic() - began_s)

    def _resize(self, waited_s: float) -> None:
        size = self.step_bytes
        if size == STEP_BYTES_MIN or waited_s < self._latency_s:
            self._latency_s = waited_s
        delay_s = waited_s - self._latency_s
        if delay_s > DELAY_S:
            size //= 2
        elif 2 * delay_s <= DELAY_S:
            size *= 2
        self.step_bytes = min(max(size, self._batch_bytes, STEP_BYTES_MIN), STEP_BYTES_MAX)
        self._batch_bytes = 0

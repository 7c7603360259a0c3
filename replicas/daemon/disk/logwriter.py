# SPDX-License-Identifier: Apache-2.0
"""The way of records to the disk: batches wait here while one is written, and all that waited go in the next sync.

The only owner of the log's thread. Never are two syncs in flight, so the disk sees batches in the order of their
making; and messages that depend on a batch leave only when it, and every one before it, is durable.
"""

from __future__ import annotations

import queue
import threading
from typing import TYPE_CHECKING, Any, Final, Protocol

from replicas.daemon.metrics.timing import Durations
from replicas.storage.files import StorageFailed

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable, Iterable

    from replicas.replica.peer_messages import PeerMessage

__all__ = ["DurableLog", "LogWriter"]

SLOW_S: Final = 0.010
"""A sync longer than this moves the writing to the thread: a loop that waits for a disk answers no heartbeat. It is a
twentieth of a heartbeat's pace; on a busy machine a shorter delay is as often the scheduler's as the disk's, and there
the thread's switches cost most."""

SLOW_FOR_S: Final = 1000.0
"""How long the thread writes after a sync that took a second: a disk that hangs so each ten minutes would else cost the
leader its place each time. It goes with the square, since a late heartbeat matters the more the later it is, and the
thread takes a third more CPU all that time: for 0.1 s after 10 ms, and for 10 s after 100 ms."""


class DurableLog(Protocol):
    """The part of the storage that this file uses."""

    def sync(self, records: Iterable[Any] = ()) -> None: ...


CLOSE_S: Final = 2.0
"""How long the end waits for a write under way: a disk that hangs must not keep the process."""


class _Batch:
    """What goes to the disk in one sync."""

    __slots__ = ("messages", "number", "records")

    def __init__(self) -> None:
        self.number = 0
        self.records: list[Any] = []
        self.messages: list[tuple[int, PeerMessage]] = []


class LogWriter:
    """Group commit: `add` puts records to the next batch, `go` writes it if nothing is being written.

    Args:
        log: where records go; None keeps nothing (memory only), and everything counts as durable at once.
        synced: called in the loop with a batch's number and the messages that waited for it.
        failed: called in the loop, once, when the disk refused; nothing is written after that.

    """

    def __init__(
        self,
        log: DurableLog | None,
        loop: asyncio.AbstractEventLoop,
        synced: Callable[[int, list[tuple[int, PeerMessage]]], None],
        failed: Callable[[StorageFailed], None],
    ) -> None:
        self._log = log
        self._loop = loop
        self._synced = synced
        self._failed = failed
        self._next = _Batch()
        # Invariant: while _writing is set, the thread owns the log and nobody else touches it.
        self._writing = False
        self.broken = False
        """Whether the disk has refused. Nothing is written after that."""
        self.timed = False
        """Whether anybody wants to know what each write with its sync takes."""
        self.took = Durations()
        self.slow_until_s = 0.0
        """Until then (by the loop's clock) the thread writes."""
        self._work: queue.SimpleQueue[_Batch | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    @property
    def idle(self) -> bool:
        """Whether all that was added is durable."""
        return not self._writing and not self._next.records and not self._next.messages

    def add(self, batch: int, records: list[Any], messages: list[tuple[int, PeerMessage]]) -> None:
        """Records of this turn (batch 0: none), and the messages that may leave when they are durable."""
        if records:
            assert batch > self._next.number
            self._next.number = batch
            self._next.records += records
        self._next.messages += messages

    def go(self) -> bool:
        """Write what was added, unless a write is in flight: its end calls `synced`, and then `go` is due again.

        While the disk is fast it is written here, in the calling thread: two switches of threads and the wake-up of the
        loop cost more than the sync itself, and what comes meanwhile waits in the sockets for the next one.

        Returns:
            whether a batch was made durable before the return.

        """
        batch = self._next
        if not (batch.records or batch.messages) or self._writing or self.broken:
            return False
        self._next = _Batch()
        if batch.records and self._log is not None:
            began_s = self._loop.time()
            if began_s < self.slow_until_s:
                self._write_beside(batch)
                return False
            try:
                self._log.sync(batch.records)
            except StorageFailed as error:
                self._give_up(error)
                return False
            took_s = self._loop.time() - began_s
            if self.timed:
                self.took.add(took_s)
            if took_s > SLOW_S:
                self.slow_until_s = began_s + took_s + SLOW_FOR_S * took_s**2
        self._synced(batch.number, batch.messages)
        return True

    def close(self) -> None:
        """End the thread after what it is writing; call it when `idle`, or when the process gives up."""
        if self._thread is not None:
            self._work.put(None)
            self._thread.join(CLOSE_S)
            self._thread = None

    def _write_beside(self, batch: _Batch) -> None:
        self._writing = True
        if self._thread is None:
            self._thread = threading.Thread(target=self._write_batches, name="dthreading-log", daemon=True)
            self._thread.start()
        self._work.put(batch)

    def _write_batches(self) -> None:
        assert self._log is not None
        while (batch := self._work.get()) is not None:
            began_s = self._loop.time()
            try:
                self._log.sync(batch.records)
            except StorageFailed as error:
                self._loop.call_soon_threadsafe(self._give_up, error)
                return
            except Exception as error:  # noqa: BLE001 - without its thread a leader would be heard and never write
                self._loop.call_soon_threadsafe(self._break, error)
                return
            self._loop.call_soon_threadsafe(self._written, batch, self._loop.time() - began_s)

    def _written(self, batch: _Batch, took_s: float) -> None:
        self.took.add(took_s)
        self._writing = False
        if not self.broken:
            self._synced(batch.number, batch.messages)

    def _break(self, error: Exception) -> None:
        """An error of ours ends the process as it would have in the loop."""
        self.broken = True
        raise RuntimeError("writing the log failed") from error

    def _give_up(self, error: StorageFailed) -> None:
        # A sync that failed may have lost pages that a second one would report as written: it is never tried again.
        self.broken = True
        self._failed(error)

# SPDX-License-Identifier: Apache-2.0
"""Writes snapshots, sends them to peers, receives them, and preallocates log segments, all on one thread.

The replica's requests (`SnapshotWork`) are done in order, apart from the log's syncs, so that no iteration of the loop
waits for a snapshot.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple, Protocol, TypeVar

from replicas.daemon.disk.worker import JobThread
from replicas.daemon.process.log_output import log
from replicas.machine.core import Machine
from replicas.replica.output import (
    BeginSnapshot,
    FinishSnapshot,
    KeepSnapshotPart,
    ServeSnapshot,
    SnapshotChunk,
    SnapshotWork,
)
from replicas.replica.peer_messages import SnapshotPart
from replicas.storage import MemoryStorage, SnapshotDamaged, SnapshotFileWriter, SnapshotHeader, Storage, StorageFailed
from replicas.storage.memory import MemorySnapshotWriter

__all__ = ["SnapshotKeeper", "restored"]

PART_BYTES: Final = 1024 * 1024
"""The most of a snapshot in one message: a sixteenth of the largest frame, so that it barely delays heartbeats."""


T = TypeVar("T")


class _Unfinished(NamedTuple):
    """A snapshot that is being written."""

    header: SnapshotHeader
    writer: SnapshotFileWriter | MemorySnapshotWriter


class SnapshotHandler(Protocol):
    """Receives the results, in the loop."""

    def snapshot_saved(self, slot: int, chain: int) -> None: ...
    def snapshot_installed(self, header: SnapshotHeader, machine: Machine) -> None: ...
    def snapshot_part(self, replica: int, part: SnapshotPart) -> None: ...
    def disk_failed(self, error: StorageFailed) -> None: ...


class SnapshotKeeper:
    """Does the replica's snapshot work."""

    def __init__(
        self, storage: Storage | MemoryStorage, loop: asyncio.AbstractEventLoop, handler: SnapshotHandler
    ) -> None:
        self._storage = storage
        self._loop = loop
        self._handler = handler
        self._worker = JobThread("dthreading-snapshots", loop, self._failed)
        self._preparing = False  # whether `_prepare` is queued
        # These two belong to the thread.
        self._writing: _Unfinished | None = None
        self._receiving: _Unfinished | None = None

    def do(self, work: SnapshotWork, digest: bytes) -> None:
        """Queues one request of the replica. `digest` is that of its machine at this moment."""
        match work:
            case BeginSnapshot(slot=slot, configuration=configuration, chain=chain, promised=promised):
                self._worker.submit(lambda: self._begin(SnapshotHeader(slot, configuration, chain, digest, promised)))
            case SnapshotChunk(data=data):
                self._worker.submit(lambda: self._write(data))
            case FinishSnapshot():
                self._worker.submit(self._finish)
            case ServeSnapshot():
                self._worker.submit(lambda: self._serve(work))
            case KeepSnapshotPart(part=part):
                self._worker.submit(lambda: self._keep(part))
            case _:
                raise AssertionError(work)

    def written(self) -> None:
        """The log has grown."""
        if self._storage.segment_due:
            self.prepare()

    def prepare(self) -> None:
        """Has the log's next segment preallocated. Repeated calls queue one job."""
        if not self._preparing:
            self._preparing = True
            self._worker.submit(self._prepare)

    def run_then(self, work: Callable[[], T], then: Callable[[T], None]) -> None:
        """Runs `work` on the thread, in order with the snapshot work, and passes its result to `then` in the loop."""
        self._worker.submit(lambda: self._loop.call_soon_threadsafe(then, work()))

    def close(self) -> None:
        """Ends the thread. Unfinished snapshots are abandoned."""
        self._worker.close()

    def _failed(self, error: Exception) -> None:
        if not isinstance(error, StorageFailed):  # a bug, which ends the process as it would have in the loop
            raise RuntimeError("making or loading a snapshot failed") from error  # noqa: TRY004 - no wrong argument
        self._handler.disk_failed(error)

    # --- on the thread

    def _prepare(self) -> None:
        self._preparing = False
        while not self._worker.stopped and self._storage.prepare():
            pass

    def _begin(self, header: SnapshotHeader) -> None:
        if self._writing is not None:
            # The replica has started over, since a peer's snapshot was installed meanwhile.
            self._writing.writer.abort()
        self._writing = _Unfinished(header, self._storage.begin_snapshot(header))

    def _write(self, data: bytes) -> None:
        assert self._writing is not None
        self._writing.writer.write(data)

    def _finish(self) -> None:
        assert self._writing is not None
        (header, writer), self._writing = self._writing, None
        while not self._worker.stopped and writer.advance():
            pass
        durable = self._storage.snapshot
        if not self._worker.stopped and durable is not None and durable.slot == header.slot:
            log.info("snapshot of slot %d is durable: %d bytes", header.slot, writer.offset)
            self._loop.call_soon_threadsafe(self._handler.snapshot_saved, header.slot, header.chain)

    def _serve(self, work: ServeSnapshot) -> None:
        header = self._storage.snapshot
        if header is None:
            return
        offset = work.request.offset if work.request.slot == header.slot else 0
        if not 0 <= offset <= header.size:
            return
        data = self._storage.read_snapshot(offset, PART_BYTES)
        last = offset + len(data) >= header.size
        part = SnapshotPart(header.slot, header.encode(), offset, data, last, header.size)
        self._loop.call_soon_threadsafe(self._handler.snapshot_part, work.replica, part)

    def _keep(self, part: SnapshotPart) -> None:
        try:
            if part.offset == 0:
                self._start_receiving(SnapshotHeader.decode(part.header), part)
            if self._receiving is None or self._receiving.header.slot != part.slot:
                return
            writer = self._receiving.writer
            if writer.offset != part.offset:
                return
            writer.write(part.data)
            if part.last:
                self._receiving = None
                self._install(writer)
        except SnapshotDamaged as error:
            self._receiving = None
            log.warning("a snapshot from another replica was refused: %s", error)

    def _start_receiving(self, header: SnapshotHeader, part: SnapshotPart) -> None:
        if header.slot != part.slot:
            raise SnapshotDamaged(f"its header is of slot {header.slot}, it was sent as that of {part.slot}")
        if self._receiving is not None:
            self._receiving.writer.abort()
        log.info("fetching a snapshot of slot %d, %d bytes", header.slot, header.size)
        self._receiving = _Unfinished(header, self._storage.receive_snapshot(header))

    def _install(self, writer: SnapshotFileWriter | MemorySnapshotWriter) -> None:
        header = writer.finish()
        machine = restored(self._storage)
        self._loop.call_soon_threadsafe(self._handler.snapshot_installed, header, machine)


def restored(storage: Storage | MemoryStorage) -> Machine:
    """The state that the durable snapshot holds.

    Raises:
        ProtocolError: it is no snapshot of ours.

    """
    collects = gc.isenabled()
    # Everything that is made here survives, so collections would only double the time.
    gc.disable()
    try:
        machine = Machine.restore(_contents(storage))
    finally:
        gc.freeze()  # see garbage_collector.py
        if collects:
            gc.enable()
    if not machine.roster.top and storage.snapshot is not None:
        # An old snapshot without a roster; no id has been assigned since the group was formed.
        machine.roster.configure(storage.snapshot.configuration)
    return machine


def _contents(storage: Storage | MemoryStorage) -> Iterator[bytes]:
    """The durable snapshot, part by part."""
    offset = 0
    while part := storage.read_snapshot(offset, PART_BYTES):
        yield part
        offset += len(part)

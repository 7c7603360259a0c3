# SPDX-License-Identifier: Apache-2.0
"""When a replica takes a snapshot of its own state, and how it fetches a peer's when it is too far behind. No I/O.

A snapshot is written a slice per iteration while commands go on. One that is fetched comes part by part, each asked for
when the last has come; if a part is lost or the peer has a newer one by now, it begins again.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from replicas.machine.core import Machine
from replicas.machine.snapshot import SnapshotWriter
from replicas.paxos.consensus import Consensus
from replicas.replica.output import BeginSnapshot, FinishSnapshot, KeepSnapshotPart, SnapshotChunk, SnapshotWork
from replicas.replica.peer_messages import PeerMessage, SnapshotPart, SnapshotRequest

__all__ = ["SnapshotFetch", "SnapshotTaker"]

ENTRIES: Final = 50_000
"""Entries applied since the last snapshot that make it time for another: a few seconds of replay after a restart."""

LOG_BYTES: Final = 32 * 1024 * 1024
"""The same for the bytes of those entries, so that a log of large items stays bounded as well."""

ENTRY_WEIGHT: Final = 512
"""A snapshot also waits until the log weighs as much as the last snapshot, or a long queue would be written again and
again. An entry weighs its bytes and this, for the memory that it takes and the time to replay it.
"""

QUIET_LOG_SHARE: Final = 0.25
"""This share of that weight is enough on a quiet replica, where a snapshot delays nobody and shortens a restart."""

QUIET_MS: Final = 2000
QUIET_WEIGHT: Final = 256 * 1024
"""A replica is quiet if its log has grown by less than this in `QUIET_MS`: about 200 small entries a second."""

SLICE_BYTES: Final = 64 * 1024
"""How much of a snapshot is serialized in one iteration of the loop: well under a millisecond."""

PART_RETRY_MS: Final = 1000
"""A part that has not come by then is taken for lost."""

INSTALL_MS: Final = 30_000
"""How long the shell may take to check and load a whole snapshot before it is fetched anew."""


class _SnapshotInProgress(NamedTuple):
    slot: int
    writer: SnapshotWriter


class SnapshotTaker:
    """When and how this replica writes snapshots of its own state.

    Args:
        slot: of the snapshot that the replica starts from.
        size: its bytes.

    """

    def __init__(self, slot: int, size: int = 0) -> None:
        self.slot = slot
        """Of the newest durable snapshot."""
        self.busy = False
        """Whether one is being written or is due, so that another iteration is wanted soon."""
        self._writing: _SnapshotInProgress | None = None
        self._entries = 0
        self._bytes = 0
        self._size = size  # of the newest snapshot, or of what is written of it
        self._wanted = False
        self._next_look_ms = 0
        self._weight_seen = 0  # at the last look

    def want(self) -> None:
        """Requests a snapshot of the present state, however little has changed."""
        self.busy = self._wanted = True

    def applied(self, size: int, entries: int = 1) -> None:
        """So many more entries, with values of `size` bytes in all, are in the log and not in a snapshot."""
        self._entries += entries
        self._bytes += size
        if self._is_log_long(share=1):
            self.busy = True

    def tick(self, now_ms: int) -> None:
        """Makes a snapshot due sooner if the replica is quiet."""
        if now_ms >= self._next_look_ms:
            if 0 <= self._weight - self._weight_seen < QUIET_WEIGHT and self._is_log_long(QUIET_LOG_SHARE):
                self.busy = True
            self._next_look_ms, self._weight_seen = now_ms + QUIET_MS, self._weight

    @property
    def _weight(self) -> int:
        return self._bytes + ENTRY_WEIGHT * self._entries

    def _is_log_long(self, share: float) -> bool:
        return (self._entries >= ENTRIES or self._bytes >= LOG_BYTES) and self._weight >= share * self._size

    def restart(self, slot: int, size: int = 0) -> None:
        """The state was replaced by a snapshot of `slot`: abandons the one being written."""
        self.slot, self._size = slot, size
        self.busy = self._wanted
        self._writing = None
        self._entries = self._bytes = 0

    def work(self, machine: Machine, paxos: Consensus) -> list[SnapshotWork]:
        """The slice of this iteration, if one is due. `machine` has applied all that `paxos` has handed out."""
        if self._writing is not None:
            return self._slice(self._writing)
        if not self.busy:
            return []
        self._entries = self._bytes = self._size = 0
        self._wanted = False
        self._writing = _SnapshotInProgress(machine.applied, machine.snapshot())
        assert machine.applied == paxos.chosen
        return [BeginSnapshot(machine.applied, paxos.configuration, paxos.chain, paxos.promised)]

    def _slice(self, writing: _SnapshotInProgress) -> list[SnapshotWork]:
        data = writing.writer.step(SLICE_BYTES)
        if data:
            self._size += len(data)
            return [SnapshotChunk(data)]
        self._writing = None
        self.busy = self._wanted
        self.applied(0, 0)  # the next one may be due already
        return [FinishSnapshot(writing.slot)]


class SnapshotFetch:
    """The fetching of a peer's snapshot."""

    def __init__(self) -> None:
        self._source: int | None = None
        self._slot = 0
        self._offset = 0
        self._total = 0
        self._due_ms = 0

    @property
    def received(self) -> tuple[int, int]:
        """The received and the total bytes of the one being fetched; (0, 0) if there is none."""
        return (0, 0) if self._source is None else (self._offset, self._total)

    def want(self, source: int, now_ms: int) -> list[tuple[int, PeerMessage]]:
        """Only the snapshot of `source` has the next slots. Called repeatedly until it is installed."""
        if self._source is not None and now_ms < self._due_ms:
            return []
        self._source, self._slot, self._offset = source, 0, 0
        return self._ask(source, now_ms)

    def on_part(
        self, source: int, part: SnapshotPart, applied: int, now_ms: int
    ) -> tuple[list[SnapshotWork], list[tuple[int, PeerMessage]]]:
        """A part from `source`: what to store, and what to ask next. `applied` is how far this replica is by itself."""
        if source != self._source:
            return [], []
        if part.offset == 0:
            self._slot, self._offset = part.slot, 0
        if part.slot <= applied or part.slot != self._slot or part.offset != self._offset:
            self._source = None
            return [], []
        self._offset += len(part.data)
        self._total = part.total
        work: list[SnapshotWork] = [KeepSnapshotPart(source, part)]
        if part.last:
            self._due_ms = now_ms + INSTALL_MS
            return work, []
        return work, self._ask(source, now_ms)

    def done(self) -> None:
        """It was installed, or is not wanted any more."""
        self._source = None

    def _ask(self, source: int, now_ms: int) -> list[tuple[int, PeerMessage]]:
        self._due_ms = now_ms + PART_RETRY_MS
        return [(source, SnapshotRequest(self._slot, self._offset))]

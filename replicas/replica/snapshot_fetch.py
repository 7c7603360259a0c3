# SPDX-License-Identifier: Apache-2.0
"""Fetches a peer's snapshot for a replica that is too far behind, without I/O.

The snapshot is requested one part at a time. The transfer starts over if a part is lost, or if the peer has taken a
newer snapshot meanwhile.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from replicas.replica.output import KeepSnapshotPart, SnapshotWork
from replicas.replica.peer_messages import PeerMessage, SnapshotPart, SnapshotRequest

__all__ = ["SnapshotFetch"]

PART_RETRY_MS: Final = 1000
"""How long a requested part may take before it counts as lost."""

INSTALL_MS: Final = 30_000
"""How long the shell may take to check and load a whole snapshot before it is fetched anew."""

_Requests: TypeAlias = list[tuple[int, PeerMessage]]
"""Messages to send, each with the id of its receiver."""


class SnapshotFetch:
    """Requests the parts of a peer's snapshot, and checks that they arrive in order."""

    def __init__(self) -> None:
        self._source: int | None = None
        """The peer that sends the snapshot; None if no fetch is in progress."""
        self._slot = 0
        """The snapshot's slot. Until the first part arrives it is 0, which requests the peer's newest snapshot."""
        self._offset = 0
        self._total = 0
        self._restart_ms = 0
        """From this time on, `want` starts the fetch over."""

    @property
    def received(self) -> tuple[int, int]:
        """The received and the total bytes of the snapshot being fetched; (0, 0) if there is none."""
        if self._source is None:
            return 0, 0
        return self._offset, self._total

    def want(self, source: int, now_ms: int) -> _Requests:
        """Starts fetching the snapshot of `source`, unless a fetch is making progress. Returns the requests to send.

        It is called repeatedly until a snapshot is installed, which restarts a fetch that has timed out.
        """
        if self._source is not None and now_ms < self._restart_ms:
            return []
        self._source = source
        self._slot = 0
        self._offset = 0
        self._total = 0
        return self._ask(source, now_ms)

    def on_part(
        self, source: int, part: SnapshotPart, applied: int, now_ms: int
    ) -> tuple[list[SnapshotWork], _Requests]:
        """Handles a part. Returns (work for the disk, requests to send). `applied` is this replica's last slot."""
        if source != self._source:
            return [], []
        if part.offset == 0:  # the first part, also of a newer snapshot than the one that was requested
            self._slot = part.slot
            self._offset = 0
        if part.slot <= applied or part.slot != self._slot or part.offset != self._offset:
            self._source = None  # no longer needed, or out of sequence: the next `want` starts over
            return [], []
        self._offset += len(part.data)
        self._total = part.total
        work: list[SnapshotWork] = [KeepSnapshotPart(source, part)]
        if part.last:
            self._restart_ms = now_ms + INSTALL_MS
            return work, []
        return work, self._ask(source, now_ms)

    def done(self) -> None:
        """Ends the fetch, since the snapshot is installed or no longer wanted."""
        self._source = None

    def _ask(self, source: int, now_ms: int) -> _Requests:
        self._restart_ms = now_ms + PART_RETRY_MS
        return [(source, SnapshotRequest(self._slot, self._offset))]

# SPDX-License-Identifier: Apache-2.0
"""Fetches a peer's snapshot for a replica that is too far behind, without I/O.

The snapshot is requested one part at a time. A part that is late is requested again. The transfer starts over only if
the peer has taken a newer snapshot meanwhile, or has stalled and another peer offers its own.
"""

from typing import Final

from replicas.replica.output import KeepSnapshotPart, SnapshotWork
from replicas.replica.peer_messages import PeerMessage, SnapshotPart, SnapshotRequest

__all__ = ["SnapshotFetch"]

PART_RETRY_MS: Final = 1000
"""How long a requested part may take before it counts as lost."""

PATIENCE_MS_MAX: Final = 30_000
"""The longest wait for a part before another peer may take the place of its sender, who may have died."""

INSTALL_MS: Final = 30_000
"""How long the shell may take to check and load a small snapshot before it is fetched anew."""

INSTALL_BYTES_PER_MS: Final = 1000
"""The slowest rate at which a snapshot is expected to be stored and loaded. Its size adds to `INSTALL_MS` by this."""

type _Requests = list[tuple[int, PeerMessage]]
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
        self._is_complete = False
        """Whether the last part has arrived, so that the shell is installing the snapshot."""
        self._retry_ms = 0
        """From this time on, `want` may send another request."""
        self._progress_ms = 0
        """When the last part arrived, or the first was requested."""
        self._patience_ms = 0
        """How long after that another peer may take over. It grows with the work that starting over would lose."""

    @property
    def received(self) -> tuple[int, int]:
        """The received and the total bytes of the snapshot being fetched; (0, 0) if there is none."""
        if self._source is None:
            return 0, 0
        return self._offset, self._total

    def want(self, source: int, now_ms: int, *, is_urgent: bool = False) -> _Requests:
        """Starts fetching the snapshot of `source`, unless a fetch is making progress. Returns the requests to send.

        It is called whenever a peer offers its snapshot, until one is installed. An offer from the sender repeats a
        request that has timed out. It travels behind the parts, so a slow link is not filled with copies.

        An offer of another peer has to wait longer, unless it `is_urgent`. That of a member's leader is: the sender may
        have died, and the group may then store nothing without this member.
        """
        if self._source is not None and now_ms < self._retry_ms:
            return []
        if self._source is None or self._is_complete:
            self._start(source, now_ms, PART_RETRY_MS)
        elif source != self._source:
            if not is_urgent and now_ms - self._progress_ms < min(self._patience_ms, PATIENCE_MS_MAX):
                return []
            self._start(source, now_ms, 2 * self._patience_ms)  # on a slow link, no peer is quicker
        return self._ask(source, now_ms)

    def on_part(
        self, source: int, part: SnapshotPart, applied: int, now_ms: int
    ) -> tuple[list[SnapshotWork], _Requests]:
        """Handles a part. Returns (work for the disk, requests to send). `applied` is this replica's last slot."""
        if source != self._source or self._is_complete:
            return [], []
        if part.slot <= applied:
            self.done()
            return [], []
        if part.offset == 0 and part.slot != self._slot:  # also of a newer snapshot than the one that was requested
            self._slot = part.slot
            self._offset = 0
        if part.slot != self._slot or part.offset != self._offset:
            return [], []  # the answer to a repeated request
        self._offset += len(part.data)
        self._total = part.total
        work: list[SnapshotWork] = [KeepSnapshotPart(source, part)]
        if part.last:
            self._is_complete = True
            self._retry_ms = now_ms + INSTALL_MS + part.total // INSTALL_BYTES_PER_MS
            return work, []
        self._patience_ms += min(now_ms - self._progress_ms, PART_RETRY_MS)
        self._progress_ms = now_ms
        return work, self._ask(source, now_ms)

    def done(self) -> None:
        """Ends the fetch, since the snapshot is installed or no longer wanted."""
        self._source = None

    def _start(self, source: int, now_ms: int, patience_ms: int) -> None:
        self._source = source
        self._slot = 0
        self._offset = 0
        self._total = 0
        self._is_complete = False
        self._progress_ms = now_ms
        self._patience_ms = patience_ms

    def _ask(self, source: int, now_ms: int) -> _Requests:
        self._retry_ms = now_ms + PART_RETRY_MS
        return [(source, SnapshotRequest(self._slot, self._offset))]

# SPDX-License-Identifier: Apache-2.0
"""Decides when a replica writes a snapshot of its state, and fetches a peer's snapshot for a replica that lags.

A snapshot lets the replica drop the log up to its slot. That bounds the log, and the time that a restart takes. A
replica that needs entries which all others have dropped gets a snapshot instead. Neither class here does I/O: both
return requests for the shell.

Frequent snapshots waste time on writing the same state again, and rare ones leave a long log. So `SnapshotTaker` begins
one in any of four cases. "The log" here means the entries that were applied since the last snapshot began.

1. The log is *long*. That takes two things: it is worth dropping, since it has reached `ENTRIES`, `ELEMENTS` or
   `LOG_BYTES`, and it is large compared with the last snapshot (see `ENTRY_WEIGHT` and `CHANGES_PER_OBJECT`).
2. The replica is *quiet*, and the log is long by a lower standard (see `QUIET_LOG_SHARE`). A replica whose
   snapshots go into a database leaves this case out.
3. The log takes half of the replica's capacity (see `fit_log`).
4. Somebody has asked for a snapshot (see `want`).

In the first three cases the snapshot is *due*.
"""

from typing import Final, NamedTuple

from replicas.machine.bugs import Fault, UnwritableObject
from replicas.machine.core import Machine
from replicas.machine.snapshot_writer import SnapshotWriter
from replicas.paxos.consensus import Consensus
from replicas.replica.output import BeginSnapshot, FinishSnapshot, KeepSnapshotPart, SnapshotChunk, SnapshotWork
from replicas.replica.peer_messages import PeerMessage, SnapshotPart, SnapshotRequest

# --- Writing a snapshot

ENTRIES: Final = 50_000
"""A log of this many entries is worth dropping, since it takes a few seconds to replay after a restart."""

LOG_BYTES: Final = 32 * 1024 * 1024
"""A log of this many bytes is worth dropping too, so that a log of a few large items stays bounded."""

ELEMENTS: Final = 100_000
"""A log whose entries have changed this many elements or items is worth dropping too, since a short entry may change
thousands. They take about half a second to replay.
"""

ENTRY_WEIGHT: Final = 512
"""The *weight* that an entry adds to the log besides its bytes, for its memory and the time to replay it.

A log is not long before it weighs as much as the last snapshot has bytes. Otherwise a queue of 1 GB would be written
out again for every 32 MiB of calls.
"""

ELEMENT_WEIGHT: Final = 32
"""The weight that a changed element adds. With its bytes in the log, that is about its size in a snapshot."""

CHANGES_PER_OBJECT: Final = 2
"""A log is not long before it has this many entries and changed elements for each object in the last snapshot.

The weight alone would underrate a snapshot of many small objects. Each has few bytes, but writing it takes about as
long as applying an entry.

This rule no longer applies once the log has `LOG_BYTES`. The warning of a full disk relies on that limit, so it must
not grow with the number of objects.
"""

QUIET_LOG_SHARE: Final = 0.25
"""On a quiet replica, the log need only weigh this share of the last snapshot. A snapshot delays nobody there, and
shortens a restart.
"""

QUIET_MS: Final = 2000
"""How often a replica checks whether it is quiet."""

QUIET_WEIGHT: Final = 256 * 1024
"""A replica is quiet if its log has grown by less than this in `QUIET_MS`: about 200 small entries a second."""

LOG_CAPACITY_BYTES_MIN: Final = 16 * 1024 * 1024
"""`fit_log` treats a smaller capacity as if it were this large, so that a small replica does not write snapshots all
the time.
"""

SLICE_BYTES: Final = 64 * 1024
"""How much of a snapshot is serialized in one iteration of the loop. With small objects, that takes about 15 ms.

A slice takes longer if it begins a session, whose image is taken at once: about 0.1 s for 50,000 handles.
"""


class FailedSnapshot(NamedTuple):
    """An optional snapshot that was given up."""

    slot: int
    fault: Fault


class _Counts(NamedTuple):
    """The counts of `SnapshotTaker` from just before a snapshot began, which `_give_up` puts back."""

    entries: int
    bytes: int
    elements: int
    snapshot_bytes: int
    snapshot_objects: int


class _SnapshotInProgress(NamedTuple):
    slot: int
    writer: SnapshotWriter
    is_optional: bool
    counts_before: _Counts


class SnapshotTaker:
    """Decides when this replica writes a snapshot of its own state, and produces its contents.

    A snapshot is written in slices, one in each iteration, while commands go on.

    An *optional* snapshot is one that is not due, but wanted: for a backup, or at a new machine version. It is given up
    if a bug keeps an object from being written. A due one then ends the replica, since its log would grow without
    bound.

    The replica reports what it applies to `count_applied`, and calls `tick` and `fit_log` regularly. Each of them may
    set `busy`. While that is set, the replica calls `work`, and passes the result to the shell.

    Args:
        slot: the slot of the snapshot that the replica starts from.
        size: that snapshot's size in bytes.
        objects: the number of objects in that snapshot.

    """

    def __init__(self, slot: int, size: int = 0, objects: int = 0) -> None:
        self.slot = slot
        """The slot of the newest durable snapshot. The replica sets it when the shell has saved one."""
        self.busy = False
        """Whether a snapshot is due or being written, so that `work` should be called soon."""
        self.machine_version = 0
        """The machine version of the replica's state. The replica sets it whenever it takes a state from elsewhere."""
        self.failed: FailedSnapshot | None = None
        """Set from a failure until a snapshot has been written."""
        self._writing: _SnapshotInProgress | None = None
        # What the log has gained since the last snapshot began:
        self._entries = 0
        self._bytes = 0
        self._elements = 0
        self._snapshot_bytes = size  # of the newest snapshot, or of what is written of it
        self._snapshot_objects = objects
        self._wanted = False
        """Whether `want` was called since the last snapshot began. A snapshot in progress has an older state, so it
        does not satisfy that request.
        """
        self._is_required = False
        """Whether one of those calls of `want` was not optional, so that the next snapshot must not be given up."""
        self._next_quiet_check_ms = 0
        self._checked_weight = 0  # the log's weight at the last check for quiet

    def want(self, *, is_optional: bool = False) -> None:
        """Requests a snapshot of the present state, however little has changed."""
        self.busy = self._wanted = True
        self._is_required |= not is_optional

    def on_configured(self, machine: Machine, *, is_replayed: bool) -> None:
        """Wants a snapshot if the group has just adopted a machine version, so that no release replays older entries.

        `is_replayed` says that the replica is replaying this entry from its own log, at a start. No snapshot is wanted
        then. If a faulty release has replayed the log wrongly, going back to the previous release cures that, but only
        as long as no snapshot has stored the wrong state in place of the log.
        """
        is_new_version = machine.limits.machine_version > self.machine_version
        self.machine_version = machine.limits.machine_version
        if is_new_version and not is_replayed:
            self.want(is_optional=True)

    def count_applied(self, size: int, entries: int = 1, elements: int = 0) -> None:
        """Counts newly applied `entries`, which have `size` bytes and have changed `elements` elements in all."""
        self._entries += entries
        self._bytes += size
        self._elements += elements
        if self._is_log_long(share=1):
            self.busy = True

    def tick(self, now_ms: int) -> None:
        """Makes a snapshot due sooner if the replica is quiet."""
        if now_ms >= self._next_quiet_check_ms:
            growth = self._weight - self._checked_weight  # negative if a snapshot has reset the counts
            is_quiet = 0 <= growth < QUIET_WEIGHT
            if is_quiet and self._is_log_long(QUIET_LOG_SHARE):
                self.busy = True
            self._next_quiet_check_ms = now_ms + QUIET_MS
            self._checked_weight = self._weight

    def fit_log(self, capacity_bytes: int, *, is_disk_behind: bool) -> bool:
        """Keeps the log within the replica's capacity. Returns whether it is *full*, and must take no new entries.

        Entries stay in memory and on the disk until a snapshot that covers them is durable. So a snapshot is due once
        the log weighs half of the capacity. The weight starts again from 0 when that snapshot begins. If it reaches a
        quarter of the capacity before the snapshot is written, the old and the new entries together may take three
        quarters, and the log is full.

        `is_disk_behind` says that the shell has yet to write parts of a snapshot that `work` has already returned.
        """
        capacity_bytes = max(capacity_bytes, LOG_CAPACITY_BYTES_MIN)
        if self._weight >= capacity_bytes // 2:
            self.busy = True
        return (self._writing is not None or is_disk_behind) and self._weight >= capacity_bytes // 4

    @property
    def _weight(self) -> int:
        return self._bytes + ENTRY_WEIGHT * self._entries + ELEMENT_WEIGHT * self._elements

    def _is_log_long(self, share: float) -> bool:
        """Whether the log is worth dropping, and amounts to at least the fraction `share` of the last snapshot."""
        if self._bytes < LOG_BYTES:
            if self._entries < ENTRIES and self._elements < ELEMENTS:
                return False
            if self._entries + self._elements < share * CHANGES_PER_OBJECT * self._snapshot_objects:
                return False
        return self._weight >= share * self._snapshot_bytes

    def restart(self, slot: int, size: int = 0, objects: int = 0) -> None:
        """Abandons the snapshot that is being written, since a peer's snapshot of `slot` has replaced the state."""
        self.slot = slot
        self._snapshot_bytes = size
        self._snapshot_objects = objects
        self.busy = self._wanted
        self._writing = self.failed = None
        self._entries = self._bytes = self._elements = 0

    def work(self, machine: Machine, paxos: Consensus) -> list[SnapshotWork]:
        """Returns the next step of writing a snapshot, if any. `machine` must have applied all that is chosen.

        The counts of the log are reset when a snapshot begins, and not when it ends, since the entries that are applied
        meanwhile are not in it.

        No snapshot begins just after a `StatePart` entry of an earlier release's log. A snapshot does not contain the
        parts that were collected so far, so their entries must stay in the log (`migration/state_parts.py`).
        """
        if self._writing is not None:
            return self._slice(self._writing)
        if not self.busy or machine.state_parts.ends_at(machine.applied):
            return []
        is_optional = self._wanted and not self._is_required and not self._is_log_long(share=1)
        counts = _Counts(self._entries, self._bytes, self._elements, self._snapshot_bytes, self._snapshot_objects)
        self._entries = self._bytes = self._elements = 0
        self._snapshot_bytes = 0
        self._snapshot_objects = len(machine.registry.objects)
        self._wanted = self._is_required = False
        self._writing = _SnapshotInProgress(machine.applied, machine.snapshot(), is_optional, counts)
        assert machine.applied == paxos.chosen
        return [BeginSnapshot(machine.applied, paxos.configuration, paxos.chain, paxos.promised, is_optional)]

    def _slice(self, writing: _SnapshotInProgress) -> list[SnapshotWork]:
        """Serializes the next slice, and returns the shell's work for it."""
        try:
            data = writing.writer.step(SLICE_BYTES)
        except UnwritableObject as error:
            if not writing.is_optional:
                raise
            self._give_up(writing, error.fault)
            return []
        if data:
            self._snapshot_bytes += len(data)
            return [SnapshotChunk(data)]
        self.failed = None
        self._end()
        return [FinishSnapshot(writing.slot)]

    def _give_up(self, writing: _SnapshotInProgress, fault: Fault) -> None:
        """Goes on as if the snapshot had not begun. The shell drops what it has of it when the next one begins."""
        before = writing.counts_before
        self._entries += before.entries
        self._bytes += before.bytes
        self._elements += before.elements
        self._snapshot_bytes, self._snapshot_objects = before.snapshot_bytes, before.snapshot_objects
        self.failed = FailedSnapshot(writing.slot, fault)
        self._end()

    def _end(self) -> None:
        self._writing = None
        self.busy = self._wanted or self._is_log_long(share=1)  # the next snapshot may be due already


# --- Fetching a peer's snapshot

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
    """Fetches a peer's snapshot, for a replica that is too far behind.

    The snapshot is requested one part at a time. A part that is late is requested again. The transfer starts over only
    if the peer has taken a newer snapshot meanwhile, or has stalled and another peer offers its own.

    A peer *offers* its snapshot by saying that it has dropped the entries which this replica needs next. Such offers
    keep coming for as long as the replica is behind. So this class needs no timer: it checks its times in `want`.
    """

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
        """How long after `_progress_ms` another peer may take over, which discards the parts that have arrived.

        It grows with the time that those parts have taken, so a long transfer is not given up for a short stall. It
        also doubles at each change of the sender. Otherwise, if this replica's own link is so slow that every part is
        late, it would switch between its peers for ever. `PATIENCE_MS_MAX` limits its effect.
        """

    @property
    def received(self) -> tuple[int, int]:
        """The received and the total bytes of the snapshot being fetched; (0, 0) if there is none."""
        if self._source is None:
            return 0, 0
        return self._offset, self._total

    def want(self, source: int, now_ms: int, *, is_urgent: bool = False) -> _Requests:
        """Starts fetching the snapshot of `source`, unless a fetch is making progress. Returns the requests to send.

        The replica calls this whenever a peer offers its snapshot. Nothing happens before `_retry_ms`. After that:

        - If all parts have arrived, the shell has failed to install the snapshot in time, and the fetch starts over.
        - If the offer is from the present sender, the last request is repeated. That offer has travelled behind any
          part that was sent before it, so a part that is merely slow does not fill the link with copies of itself.
        - If the offer is from another peer, that peer takes over once `_patience_ms` has passed, or at once if the
          offer `is_urgent`. The leader's offer to a voting member is urgent: the sender may have died, and the group
          may then have no quorum without this member.
        """
        if self._source is not None and now_ms < self._retry_ms:
            return []
        if self._source is None or self._is_complete:
            self._start(source, now_ms, PART_RETRY_MS)
        elif source != self._source:
            if not is_urgent and now_ms - self._progress_ms < min(self._patience_ms, PATIENCE_MS_MAX):
                return []
            self._start(source, now_ms, 2 * self._patience_ms)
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
        # This is the first part of all, or the sender has taken a newer snapshot and begins again with that.
        if part.offset == 0 and part.slot != self._slot:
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

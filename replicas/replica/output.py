# SPDX-License-Identifier: Apache-2.0
"""What a replica asks its shell to do: the contract between `Replica`, which decides, and the code that does I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple, TypeAlias

from dthreading.wire.messages import ToClient
from replicas.paxos.values import Ballot, Configuration, Record
from replicas.replica.peer_messages import PeerMessage, SnapshotPart, SnapshotRequest

__all__ = [
    "BeginSnapshot",
    "FinishSnapshot",
    "KeepSnapshotPart",
    "ReplicaOutput",
    "ServeSnapshot",
    "SnapshotChunk",
    "SnapshotWork",
]


class BeginSnapshot(NamedTuple):
    """Begin writing the snapshot of `slot` aside."""

    slot: int
    configuration: Configuration
    chain: int
    promised: Ballot


class SnapshotChunk(NamedTuple):
    """Append this to it."""

    data: bytes


class FinishSnapshot(NamedTuple):
    """Make it durable, then call `Replica.snapshot_saved`."""

    slot: int


class ServeSnapshot(NamedTuple):
    """Read a part of the newest durable snapshot and send it to `replica` as a `SnapshotPart`."""

    replica: int
    request: SnapshotRequest


class KeepSnapshotPart(NamedTuple):
    """Store this part; after the last, check and install the whole, then call `Replica.snapshot_installed`."""

    source: int
    part: SnapshotPart


SnapshotWork: TypeAlias = BeginSnapshot | SnapshotChunk | FinishSnapshot | ServeSnapshot | KeepSnapshotPart
"""To be done in order, beside everything else: no iteration of the loop waits for it."""


@dataclass(slots=True, init=False)
class ReplicaOutput:
    """What the shell does next.

    `send_after_sync` leaves only when `persist`, and that of every earlier output, is durable; then `synced(batch)` is
    called. Everything else may go at once.
    """

    persist: list[Record]
    batch: int
    """Above 0 exactly when there is something to persist."""
    send_now: list[tuple[int, PeerMessage]]
    send_after_sync: list[tuple[int, PeerMessage]]
    to_clients: list[tuple[int, ToClient]]
    """(connection, message)."""
    disconnect: list[tuple[int, str]]
    """(connection, reason): to be closed after this output's messages to it are sent."""
    faults: list[Exception]
    """Exceptions from bugs in replicated objects, to be logged. Each object is quarantined already."""
    snapshot: list[SnapshotWork]
    links: dict[int, str] | None
    """If they have changed: the addresses of all other replicas to link with."""
    processes: dict[int, int]
    """By session, the pid of a local process to watch, or 0 to stop watching. When one exits, the shell calls
    `Replica.process_ended`.
    """
    to_workers: list[tuple[int, tuple[Any, ...] | None]]
    """(worker, message), before anything is written: see `Executor`."""
    notices: list[str]
    """Lines to be logged for operators."""
    outcome: str
    """Why this replica's state cannot be right, as one sentence. Nothing else of this or any later output may be sent:
    the shell stores it in the directory (`CorruptionMark`), and exits.
    """

    def __init__(self) -> None:
        self.persist = []
        self.batch = 0
        self.send_now = []
        self.send_after_sync = []
        self.to_clients = []
        self.disconnect = []
        self.faults = []
        self.snapshot = []
        self.links = None
        self.processes = {}
        self.to_workers = []
        self.notices = []
        self.outcome = ""

    @property
    def is_plain(self) -> bool:
        """Whether there is nothing but messages and records, as in nearly every iteration."""
        if self.to_workers or self.disconnect or self.snapshot or self.processes or self.notices or self.faults:
            return False
        return self.links is None and not self.outcome

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do."""
        return not (self.to_clients or self.send_now or self.persist or self.send_after_sync) and self.is_plain

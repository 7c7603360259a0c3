# SPDX-License-Identifier: Apache-2.0
"""Decides when a replica proves that its snapshot can be loaded (`proof.py`), and keeps the result for the status.

All replicas write the same state, so one bug gives all of them a snapshot that none could start from. The operator has
to hear of that while the state is still in memory. Nothing depends on a proof: the log is dropped as usual.

A proof ends with a *verdict*, which is a list of faults that may be empty, or with a *hindrance*, which says why there
is none. A hindered proof is tried again later, and leaves the previous verdict in the status.

A proof is stopped once a newer one has begun and no backup waits for it any more, since they run one at a time. A newer
snapshot alone does not stop it: a replica that writes them faster than it proves them would never get a verdict.

While there is a fault, new snapshots are written, so that the bad one is replaced once its object has been deleted.

The replica's loop and the snapshots' thread share the prover without a lock. The thread only sets `_latest` and adds to
`_unfinished`; all other attributes belong to the loop.
"""

import time
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple, Protocol

from dthreading.wire.admin.status import ProofResult, ReplicaStatus, ShownFault
from replicas.daemon.disk.proof import SnapshotProof, shown_fault
from replicas.daemon.process.log_output import log
from replicas.machine.faults import raising_when_read
from replicas.storage import SnapshotHeader
lazy from replicas.daemon.disk.snapshot_thread import SnapshotKeeper
lazy from replicas.replica.core import Replica
lazy from replicas.storage import MemoryStorage, Storage

__all__ = ["SnapshotProver", "opened_snapshot"]

PAUSE_S: Final = 10.0
"""The shortest pause before a proof that no backup needs. It also follows the start, which is thus not slowed."""

PAUSE_FACTOR: Final = 25
"""The pause is at least this multiple of the last proof's CPU time, so that proofs take under 5 % of a core."""

HINDERED_PAUSE_S: Final = 120.0
"""The shortest pause after a proof without a verdict, since the host may be short of something."""


class _Daemon(Protocol):
    storage: Storage | MemoryStorage
    snapshots: SnapshotKeeper
    core: Replica | None

    def wake_core(self) -> Replica | None: ...


class _StoredProof(NamedTuple):
    header: SnapshotHeader | None
    proof: SnapshotProof


def opened_snapshot(storage: Storage | MemoryStorage) -> Iterator[bytes]:
    """The snapshot that is stored now, even if it is read later. Call it on the snapshots' thread, which replaces it.

    An error is raised only when the result is read.
    """
    chunks = storage.whole_snapshot()
    try:
        return chain([next(chunks)], chunks)
    except Exception as error:  # noqa: BLE001 - an error on this thread would end the replica
        return raising_when_read(error)


class SnapshotProver:
    """The proofs of one replica."""

    def __init__(self, daemon: _Daemon) -> None:
        self._daemon = daemon
        self._judged = daemon.storage.snapshot  # the start has loaded it
        """The newest snapshot with a verdict."""
        self._faults: list[ShownFault] = []
        """Those of `_judged`."""
        self._hindrance = ""
        """That of the last proof that has ended; empty if it had a verdict."""
        self._due_s = time.monotonic() + PAUSE_S
        """When the pause before the next proof or new snapshot ends."""
        self._renewed_slot = 0
        """The slot at which a new snapshot was last requested."""
        self._latest: _StoredProof | None = None
        """The last proof of a stored snapshot that has begun."""
        self._noted: _StoredProof | None = None
        """The last one whose result is in the status. While it is not `_latest`, `check` begins no other."""
        self._unfinished: dict[SnapshotProof, float] = {}
        """All proofs that may still run, including those of backups in memory, and until when a backup awaits each."""

    def facts(self, core: Replica) -> ReplicaStatus:
        """The fields of the status."""
        faults = list(self._faults)
        if core.unwritable is not None:
            faults.append(shown_fault(core.unwritable.fault, is_unwritable=True))
        return {"snapshot_faults": faults, "snapshot_unproven": self._hindrance}

    def prove(self, chunks: Iterable[bytes], wait_s: float) -> SnapshotProof:
        """Begins to prove any snapshot, for a backup that waits so long. The result does not go into the status."""
        proof = SnapshotProof(chunks)
        self._unfinished[proof] = time.monotonic() + wait_s
        return proof

    def prove_stored(self, wait_s: float = 0.0) -> SnapshotProof:
        """The proof of the stored snapshot, which all its backups share. Call it on the snapshots' thread."""
        storage = self._daemon.storage
        latest = self._latest
        if latest is None or latest.header != storage.snapshot or _was_hindered(latest.proof.result):
            latest = self._latest = _StoredProof(storage.snapshot, SnapshotProof(opened_snapshot(storage)))
        self._unfinished[latest.proof] = max(self._unfinished.get(latest.proof, 0.0), time.monotonic() + wait_s)
        return latest.proof

    def check(self) -> None:
        """To be called regularly, in the loop."""
        unfinished = self._unfinished.copy()  # first, so that it has no proof that is newer than `latest`
        latest = self._latest
        for proof, awaited_until_s in unfinished.items():
            if proof.result is not None:
                del self._unfinished[proof]
            elif (latest is None or proof is not latest.proof) and time.monotonic() > awaited_until_s:
                proof.stop("its result is no longer needed")
            else:
                proof.stop_if_stuck()
        if latest is not None and latest is not self._noted:
            if latest.proof.result is not None:
                self._note(latest, latest.proof.result)
        elif time.monotonic() >= self._due_s:
            self._begin_next()

    def close(self) -> None:
        for proof in list(self._unfinished):
            proof.stop("the replica is stopping")

    def _note(self, latest: _StoredProof, result: ProofResult) -> None:
        self._noted = latest
        hindrance = result["hindrance"]
        if not hindrance:
            self._judged, self._faults = latest.header, result["faults"]
        elif not self._hindrance:
            log.warning("there is no verdict on whether the snapshot can be loaded: %s", hindrance)
        self._hindrance = hindrance
        shortest_s = HINDERED_PAUSE_S if hindrance else PAUSE_S
        self._due_s = time.monotonic() + max(shortest_s, PAUSE_FACTOR * latest.proof.cpu_s)

    def _begin_next(self) -> None:
        """Proves a snapshot that has no verdict yet, or else replaces one that has a fault."""
        daemon = self._daemon
        if daemon.storage.snapshot != self._judged:
            self._due_s = time.monotonic() + PAUSE_S
            daemon.snapshots.run_then(self.prove_stored, lambda _: None)
        elif daemon.core is not None and self._needs_new_snapshot(daemon.core) and (core := daemon.wake_core()):
            self._due_s = time.monotonic() + PAUSE_S
            self._renewed_slot = core.machine.applied
            core.request_snapshot(is_optional=True)

    def _needs_new_snapshot(self, core: Replica) -> bool:
        """Whether the last attempt to write one has shown a fault, and the state has changed since."""
        if core.unwritable is not None:
            return core.machine.applied > core.unwritable.slot
        if not self._faults or self._judged is None:
            return False
        # If the last request found no room on the disk, more of them would keep the due snapshot from ever coming.
        return self._renewed_slot <= self._judged.slot < core.machine.applied


def _was_hindered(result: ProofResult | None) -> bool:
    return result is not None and bool(result["hindrance"])

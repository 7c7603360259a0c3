# SPDX-License-Identifier: Apache-2.0
"""Checks in a child process that a replica's snapshot can be loaded.

All replicas write the same state. So one bug can give all of them a snapshot from which none could start, and nobody
would notice until they restart. The operator has to hear of that while the state is still in memory.

A *proof* is one attempt of a child process (`proof_child.py`) to load a snapshot. It ends either with a *verdict*,
which is a list of faults that may be empty, or with a *hindrance*, which says why there is no verdict. A hindrance may
be a lack of memory, threads or descriptors, a damaged file, a child that hangs, or another release on the disk. It is
neither a fault of the state nor an error of the replica.

A proof is only an alarm, and nothing depends on it: the event loop never waits for one, and the log is dropped as
usual. At most one child runs at a time. `SnapshotProof` is one proof, and `SnapshotProver` decides when to make them.
"""

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import IO, Final, NamedTuple, Protocol

from dthreading._system.process_trees import descendants
from dthreading.wire.admin.status import ProofResult, ReplicaStatus, ShownFault
from replicas import __version__
from replicas.daemon.capacity import MB, killing_limit_mb, shared_mb, used_mb
from replicas.daemon.process.log_output import log
from replicas.machine.bugs import Fault, ObjectIdentity, raising_when_read
from replicas.storage import SnapshotHeader
lazy from replicas.daemon.disk.snapshot_thread import SnapshotThread
lazy from replicas.replica.core import Replica
lazy from replicas.storage import MemoryStorage, Storage

# --- one proof

CHILD_MB_MAX: Final = 48
"""The most memory that the child may take. It is not started unless so much is left below the memory limit."""

STUCK_S: Final = 30.0
"""How long the child may take to start, to load one part, or to finish. Python may start slowly on a busy host."""

PART_BYTES: Final = MB // 4
"""How many bytes the child is given at once. Its progress and its memory are checked after each part."""

ANSWER_MARK: Final = b"\ndthreading-proof: "
"""Precedes the child's answer, since a site's customization of Python may print too."""

_CHILD_SOURCE: Final = (
    "import sys; sys.path[:0] = sys.argv[2:]; from replicas.daemon.disk.proof_child import main; main(sys.argv[1])"
)

_one_child: Final = threading.Lock()
"""Held by a proof's thread while its child runs. Other proofs wait for it, and do not count as stuck meanwhile."""


def no_verdict(reason: str) -> ProofResult:
    """Returns the result of a proof that could not tell whether the snapshot loads."""
    return {"faults": [], "hindrance": reason}


def shown_fault(fault: Fault, *, is_unwritable: bool = False) -> ShownFault:
    """Converts a fault to the form in which operators get it."""
    shown: ShownFault = {"text": str(fault), "is_unwritable": is_unwritable}
    if isinstance(fault.subject, ObjectIdentity):
        shown["namespace"], shown["name"] = fault.subject.namespace, fault.subject.name
    return shown


class _NoVerdict(Exception):
    """The proof cannot give a verdict. The message says why."""


class SnapshotProof:
    """One proof of the snapshot with these chunks. The constructor starts it, and never raises.

    A thread writes the snapshot to the child's standard input, and sets `result` in the end. Only that thread uses the
    pipes. Other threads read `result`, and end a blocked write by killing the child.

    The child answers with `ANSWER_MARK` and the JSON of `[CPU seconds, ProofResult]`, in which the `hindrance` is empty
    if there is a verdict. The child may be of a release that was installed later, so its command line and its answer
    must stay the same in all releases.
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self.result: ProofResult | None = None
        self.cpu_s = 0.0
        """The CPU time of the child and the thread. It is set before `result`."""
        self._child: subprocess.Popen[bytes] | None = None
        self._progress_s = 0.0
        """When the child was started, or has last taken a part."""
        self._stop_reason = ""
        self._limit_mb: int | None = None
        try:
            threading.Thread(target=self._run, args=(iter(chunks),), name="dthreading-proof", daemon=True).start()
        except (RuntimeError, MemoryError) as error:
            self.result = no_verdict(f"no thread can be started ({error!r})")

    def stop(self, reason: str) -> None:
        """Ends the proof without a verdict, and does not wait for it. Any thread may call this."""
        self._stop_reason = reason
        if child := self._child:
            with contextlib.suppress(OSError):
                child.kill()

    def stop_if_stuck(self) -> None:
        """Stops a child that makes no progress. Call it regularly, since such a child may block the proof's thread."""
        if self._child is not None and time.monotonic() > self._progress_s + STUCK_S:
            self.stop(f"its process has made no progress for {STUCK_S:g} s")

    def _run(self, chunks: Iterator[bytes]) -> None:
        try:
            with _one_child:
                result = self._ask_child(chunks)
        except _NoVerdict as reason:
            result = no_verdict(str(reason))
        except Exception as error:  # noqa: BLE001 - nothing that happens here may harm the replica
            result = no_verdict(repr(error))
        self.cpu_s += time.thread_time()
        self.result = result

    def _ask_child(self, chunks: Iterator[bytes]) -> ProofResult:
        """Runs the child on the snapshot, and returns its answer. Raises `_NoVerdict` if there is none."""
        self._limit_mb = killing_limit_mb()
        self._require_may_continue()
        self._progress_s = time.monotonic()
        with _start_child() as child:
            self._child = child
            try:
                assert child.stdin is not None
                assert child.stdout is not None
                self._feed(child.stdin, chunks)
                output = child.stdout.read()
            finally:
                child.kill()
                self._child = None
        _, mark, answer = output.rpartition(ANSWER_MARK)
        if not mark:
            raise _NoVerdict(
                self._stop_reason or f"its process has ended without an answer (status {child.returncode})"
            )
        self.cpu_s, result = json.loads(answer)
        return ProofResult(faults=result["faults"], hindrance=result["hindrance"])

    def _feed(self, pipe: IO[bytes], chunks: Iterator[bytes]) -> None:
        """Writes the snapshot, and closes the pipe. If the child ends first, its answer says why."""
        for part in _parts(chunks):
            self._require_may_continue()
            try:
                while part:
                    part = part[pipe.write(part) :]  # noqa: PLW2901
            except OSError:  # Windows does not always raise BrokenPipeError
                break
            self._progress_s = time.monotonic()
        pipe.close()

    def _require_may_continue(self) -> None:
        """Raises `_NoVerdict` if the proof was stopped, or if the child could take the replica to its memory limit."""
        if self._stop_reason:
            raise _NoVerdict(self._stop_reason)
        limit_mb = self._limit_mb
        if limit_mb is not None and self._others_mb() + CHILD_MB_MAX > limit_mb:
            raise _NoVerdict(f"less than {CHILD_MB_MAX} MiB are left below the memory limit of {limit_mb} MiB")

    def _others_mb(self) -> int:
        """Returns the memory that shares the limit with the child: the replica, its workers and its files on tmpfs."""
        own = os.getpid()
        helpers = descendants(own, unrelated=[] if self._child is None else [self._child.pid])
        return used_mb(own) + sum(map(used_mb, helpers)) + shared_mb()


def _parts(chunks: Iterator[bytes]) -> Iterator[memoryview]:
    for chunk in chunks:
        for start in range(0, len(chunk), PART_BYTES):
            yield memoryview(chunk)[start : start + PART_BYTES]


def _start_child() -> subprocess.Popen[bytes]:
    """Starts the child with our own import path, but without the server's settings and its socket to systemd."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("DTHREADING_", "NOTIFY_"))}
    return subprocess.Popen(  # noqa: S603 - our own interpreter and program
        [sys.executable, "-P", "-c", _CHILD_SOURCE, __version__, *filter(None, sys.path)],
        bufsize=0,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=variables,
        creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),
    )


# --- scheduling the proofs

PAUSE_S: Final = 10.0
"""The shortest pause before a proof that no backup needs. It also follows the start, which is thus not slowed."""

PAUSE_FACTOR: Final = 25
"""The pause is at least this multiple of the last proof's CPU time, so that proofs take under 5 % of a core."""

NO_VERDICT_PAUSE_S: Final = 120.0
"""The shortest pause after a proof without a verdict, since the host may be short of something."""


class _Daemon(Protocol):
    """The parts of the daemon that `SnapshotProver` uses."""

    storage: Storage | MemoryStorage
    snapshots: SnapshotThread
    core: Replica | None

    def wake_core(self) -> Replica | None: ...


class _StoredProof(NamedTuple):
    """A proof, and the header of the stored snapshot that it checks."""

    header: SnapshotHeader | None
    proof: SnapshotProof


def opened_snapshot(storage: Storage | MemoryStorage) -> Iterator[bytes]:
    """Opens the snapshot that is stored now, so that it can still be read after a newer one has replaced it.

    Call this on the snapshot thread, which does the replacing. An error is raised only when the result is read.
    """
    chunks = storage.whole_snapshot()
    try:
        return chain([next(chunks)], chunks)
    except Exception as error:  # noqa: BLE001 - an error on this thread would end the replica
        return raising_when_read(error)


class SnapshotProver:
    """Decides when a replica proves its snapshot, and keeps the result for the status.

    A proof without a verdict is tried again later, and leaves the previous verdict in the status. While there is a
    fault, new snapshots are requested, so that the bad one is replaced once the operator has deleted the faulty object.

    Proofs run one at a time. So a proof is stopped once a newer one has begun and no backup waits for it any more. A
    newer snapshot alone does not stop it: a replica that writes snapshots faster than it proves them would never get a
    verdict.

    The event loop and the snapshot thread share this object without a lock. The thread only sets `_latest` and adds to
    `_unfinished`. All other attributes belong to the loop.
    """

    def __init__(self, daemon: _Daemon) -> None:
        self._daemon = daemon
        self._checked_snapshot = daemon.storage.snapshot  # the start has loaded it
        """The newest snapshot with a verdict."""
        self._faults: list[ShownFault] = []
        """The faults of `_checked_snapshot`."""
        self._hindrance = ""
        """Why the last proof that has ended gave no verdict; empty if it gave one."""
        self._due_s = time.monotonic() + PAUSE_S
        """When the pause before the next proof or new snapshot ends."""
        self._renewed_slot = 0
        """The slot at which a new snapshot was last requested."""
        self._latest: _StoredProof | None = None
        """The last proof of a stored snapshot that has begun."""
        self._reported: _StoredProof | None = None
        """The last proof whose result is in the status. Until that is `_latest`, `check` begins no other."""
        self._unfinished: dict[SnapshotProof, float] = {}
        """All proofs that may still run, including those of backups in memory, and until when a backup awaits each."""

    def facts(self, core: Replica) -> ReplicaStatus:
        """Returns the fields of the replica's status that are about its snapshot."""
        faults = list(self._faults)
        if core.unwritable is not None:
            faults.append(shown_fault(core.unwritable.fault, is_unwritable=True))
        return {"snapshot_faults": faults, "snapshot_unproven": self._hindrance}

    def prove(self, chunks: Iterable[bytes], wait_s: float) -> SnapshotProof:
        """Begins to prove any snapshot, for a backup that waits `wait_s`. The result does not go into the status."""
        proof = SnapshotProof(chunks)
        self._unfinished[proof] = time.monotonic() + wait_s
        return proof

    def prove_stored(self, wait_s: float = 0.0) -> SnapshotProof:
        """Returns the proof of the stored snapshot, and begins it if necessary. Call it on the snapshot thread.

        All backups of one snapshot share its proof. `wait_s` is how long the calling backup waits for the result.
        """
        storage = self._daemon.storage
        latest = self._latest
        if latest is None or latest.header != storage.snapshot or _has_no_verdict(latest.proof.result):
            latest = self._latest = _StoredProof(storage.snapshot, SnapshotProof(opened_snapshot(storage)))
        self._unfinished[latest.proof] = max(self._unfinished.get(latest.proof, 0.0), time.monotonic() + wait_s)
        return latest.proof

    def check(self) -> None:
        """Collects results, stops stuck or outdated proofs, and begins the next. The loop calls this regularly."""
        unfinished = self._unfinished.copy()  # first, so that it has no proof that is newer than `latest`
        latest = self._latest
        for proof, awaited_until_s in unfinished.items():
            if proof.result is not None:
                del self._unfinished[proof]
            elif (latest is None or proof is not latest.proof) and time.monotonic() > awaited_until_s:
                proof.stop("its result is no longer needed")
            else:
                proof.stop_if_stuck()
        if latest is not None and latest is not self._reported:
            if latest.proof.result is not None:
                self._report(latest, latest.proof.result)
        elif time.monotonic() >= self._due_s:
            self._begin_next()

    def close(self) -> None:
        for proof in list(self._unfinished):
            proof.stop("the replica is stopping")

    def _report(self, latest: _StoredProof, result: ProofResult) -> None:
        """Puts a proof's result into the status, and sets the pause before the next proof."""
        self._reported = latest
        hindrance = result["hindrance"]
        if not hindrance:
            self._checked_snapshot, self._faults = latest.header, result["faults"]
        elif not self._hindrance:
            log.warning("could not check whether the snapshot can be loaded: %s", hindrance)
        self._hindrance = hindrance
        shortest_s = NO_VERDICT_PAUSE_S if hindrance else PAUSE_S
        self._due_s = time.monotonic() + max(shortest_s, PAUSE_FACTOR * latest.proof.cpu_s)

    def _begin_next(self) -> None:
        """Proves a snapshot that has no verdict yet, or else replaces one that has a fault."""
        daemon = self._daemon
        if daemon.storage.snapshot != self._checked_snapshot:
            self._due_s = time.monotonic() + PAUSE_S
            daemon.snapshots.run_then(self.prove_stored, lambda _: None)
        elif daemon.core is not None and self._needs_new_snapshot(daemon.core) and (core := daemon.wake_core()):
            self._due_s = time.monotonic() + PAUSE_S
            self._renewed_slot = core.machine.applied
            core.request_snapshot(is_optional=True)

    def _needs_new_snapshot(self, core: Replica) -> bool:
        """Whether the last attempt to write a snapshot has shown a fault, and the state has changed since."""
        if core.unwritable is not None:
            return core.machine.applied > core.unwritable.slot
        if not self._faults or self._checked_snapshot is None:
            return False
        # If the last request found the disk full, more of them would keep the due snapshot from ever coming.
        return self._renewed_slot <= self._checked_snapshot.slot < core.machine.applied


def _has_no_verdict(result: ProofResult | None) -> bool:
    return result is not None and bool(result["hindrance"])

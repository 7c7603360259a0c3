# SPDX-License-Identifier: Apache-2.0
"""A *proof*: one attempt of a child process (`proof_child.py`) to load a snapshot, which a thread feeds to it.

A proof is only an alarm. Whatever hinders it gives *no verdict*, which is neither a fault of the state nor an error of
the replica: a lack of memory, threads or descriptors, a damaged file, a child that hangs, or another release on disk.
The loop never waits for a proof, and at most one child runs at a time.

The child gets the snapshot on its standard input. It answers with `ANSWER_MARK` and the JSON of
`[CPU seconds, ProofResult]`, in which the `hindrance` is the reason for no verdict, or empty. The child may be of a
release that was installed later, so its command line and its answer must stay the same in all releases.

Only the proof's own thread uses the pipes. Other threads read `result`, and end a blocked write by killing the child.
"""

import contextlib
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from typing import IO, Final

from dthreading._system.process_trees import descendants
from dthreading.wire.admin.status import ProofResult, ShownFault
from replicas import __version__
from replicas.daemon.process.memory_limit import MB, killing_limit_mb, shared_mb, used_mb
from replicas.machine.faults import Fault, ObjectIdentity

__all__ = ["ANSWER_MARK", "CHILD_MB_MAX", "PART_BYTES", "SnapshotProof", "no_verdict", "shown_fault"]

CHILD_MB_MAX: Final = 48
"""The most memory that the child may take. It is not started unless so much is left below the memory limit."""

STUCK_S: Final = 30.0
"""How long the child may take to start, to load one part, or to finish. Python may start slowly on a busy host."""

PART_BYTES: Final = MB // 4
"""How much the child is given at once. Its progress and its memory are checked after each part."""

ANSWER_MARK: Final = b"\ndthreading-proof: "
"""Precedes the child's answer, since a site's customization of Python may print too."""

_CHILD_SOURCE: Final = (
    "import sys; sys.path[:0] = sys.argv[2:]; from replicas.daemon.disk.proof_child import main; main(sys.argv[1])"
)

_one_child: Final = threading.Lock()
"""Held by a proof's thread while its child runs. Other proofs wait for it, and do not count as stuck meanwhile."""


def no_verdict(reason: str) -> ProofResult:
    """The result of a proof that was hindered."""
    return {"faults": [], "hindrance": reason}


def shown_fault(fault: Fault, *, is_unwritable: bool = False) -> ShownFault:
    """The fault as operators get it."""
    shown: ShownFault = {"text": str(fault), "is_unwritable": is_unwritable}
    if isinstance(fault.subject, ObjectIdentity):
        shown["namespace"], shown["name"] = fault.subject.namespace, fault.subject.name
    return shown


class _Hindered(Exception):
    """The proof gives no verdict, for this reason."""


class SnapshotProof:
    """Begins to prove the snapshot with these chunks. It never raises, and `result` is set in the end."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self.result: ProofResult | None = None
        self.cpu_s = 0.0
        """What the child and the thread have taken. It is set before `result`."""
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
        """Gives up, without waiting. Any thread may call this."""
        self._stop_reason = reason
        if child := self._child:
            with contextlib.suppress(OSError):
                child.kill()

    def stop_if_stuck(self) -> None:
        """To be called regularly, since the thread may be blocked by the child."""
        if self._child is not None and time.monotonic() > self._progress_s + STUCK_S:
            self.stop(f"its process has made no progress for {STUCK_S:g} s")

    def _run(self, chunks: Iterator[bytes]) -> None:
        try:
            with _one_child:
                result = self._ask_child(chunks)
        except _Hindered as reason:
            result = no_verdict(str(reason))
        except Exception as error:  # noqa: BLE001 - nothing that happens here may harm the replica
            result = no_verdict(repr(error))
        self.cpu_s += time.thread_time()
        self.result = result

    def _ask_child(self, chunks: Iterator[bytes]) -> ProofResult:
        self._limit_mb = killing_limit_mb()
        self._check_may_go_on()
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
            raise _Hindered(self._stop_reason or f"its process has ended without an answer (status {child.returncode})")
        self.cpu_s, result = json.loads(answer)
        return ProofResult(faults=result["faults"], hindrance=result["hindrance"])

    def _feed(self, pipe: IO[bytes], chunks: Iterator[bytes]) -> None:
        """Writes the snapshot, and closes the pipe. If the child ends first, its answer says why."""
        for part in _parts(chunks):
            self._check_may_go_on()
            try:
                while part:
                    part = part[pipe.write(part) :]  # noqa: PLW2901
            except OSError:  # Windows does not always raise BrokenPipeError
                break
            self._progress_s = time.monotonic()
        pipe.close()

    def _check_may_go_on(self) -> None:
        """Raises `_Hindered` if the proof was stopped, or if the child could take the replica to its memory limit."""
        if self._stop_reason:
            raise _Hindered(self._stop_reason)
        limit_mb = self._limit_mb
        if limit_mb is not None and self._others_mb() + CHILD_MB_MAX > limit_mb:
            raise _Hindered(f"less than {CHILD_MB_MAX} MiB are left below the memory limit of {limit_mb} MiB")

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

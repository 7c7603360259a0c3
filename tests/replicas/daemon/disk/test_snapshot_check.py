# SPDX-License-Identifier: Apache-2.0
"""A proof in a real child process names what cannot be loaded, and gives no verdict when anything hinders it."""

import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from queue import SimpleQueue
from typing import NoReturn
from unittest.mock import Mock, call

import pytest

from dthreading.wire.admin.status import ProofResult
from replicas.daemon.disk import proof_child
from replicas.daemon.disk import snapshot_check as module
from replicas.daemon.disk.snapshot_check import STUCK_S, SnapshotProof
from replicas.storage import SnapshotDamaged
from tests.replicas.machine.harness import Bench
from tests.system.programs import until

RAISE_IN_LOAD = """
from replicas.objects.events import Event
def load(self, state): raise {error}
Event.load = load
"""


@pytest.fixture
def snapshot() -> list[bytes]:
    bench = Bench()
    client = bench.open()
    client.attach("Lock", "sound")
    client.attach("Event", "faulty").set()
    return [bench.machine.dump()]


def at_start(source: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Has every new Python run `source` first."""
    (folder / "sitecustomize.py").write_text(source)
    monkeypatch.setenv("PYTHONPATH", str(folder))


def result_of(chunks: Iterable[bytes]) -> ProofResult:
    proof = SnapshotProof(chunks)
    until(lambda: proof.stop_if_stuck() or proof.result is not None)
    assert proof.result is not None
    return proof.result


def hindrance_of(chunks: Iterable[bytes]) -> str:
    result = result_of(chunks)
    assert result["faults"] == []
    return result["hindrance"]


def test_good_snapshot_has_no_fault_although_python_prints_at_its_start(
    snapshot: list[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    at_start("print('agent 2.1 is loaded', flush=True)", tmp_path, monkeypatch)
    assert result_of(snapshot) == {"faults": [], "hindrance": ""}


def test_fault_names_its_object(snapshot: list[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    at_start(RAISE_IN_LOAD.format(error="KeyError('planted')"), tmp_path, monkeypatch)
    text = "Event 'faulty' in namespace 'n' (KeyError('planted'))"
    fault = {"text": text, "is_unwritable": False, "namespace": "n", "name": "faulty"}
    assert result_of(snapshot) == {"faults": [fault], "hindrance": ""}


def test_snapshot_without_its_end_is_a_fault_of_the_whole(snapshot: list[bytes]) -> None:
    (fault,) = result_of([snapshot[0][:-1]])["faults"]
    assert fault["text"].startswith("the state as a whole")


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        (RAISE_IN_LOAD.format(error="MemoryError"), "MemoryError"),
        ("import os; os._exit(3)", "without an answer (status 3)"),
        ("import replicas; replicas.__version__ = '99.0'", "release 99.0 was installed"),
        ("from replicas.daemon import capacity as m; m.used_mb = lambda _: 48", "more than 48 MiB"),
    ],
    ids=["no memory", "death", "other release", "too large"],
)
def test_hindered_child_gives_no_verdict(
    snapshot: list[bytes], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, reason: str
) -> None:
    at_start(source, tmp_path, monkeypatch)
    assert reason in hindrance_of(snapshot)


def test_child_that_hangs_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    at_start("import time; time.sleep(600)", tmp_path, monkeypatch)
    monkeypatch.setattr(module, "STUCK_S", 0)
    assert "no progress" in hindrance_of([bytes(4 * module.PART_BYTES)])


def test_damaged_file_gives_no_verdict(snapshot: list[bytes]) -> None:
    """The child sees a snapshot that is cut short."""

    def chunks() -> Iterator[bytes]:
        yield snapshot[0][:50]
        raise SnapshotDamaged("a checksum differs")

    assert "a checksum differs" in hindrance_of(chunks())


@pytest.mark.parametrize(
    ("owner", "name", "error"),
    [(threading.Thread, "start", RuntimeError("no task")), (subprocess, "Popen", BlockingIOError("no task"))],
)
def test_limit_of_tasks_gives_no_verdict(
    snapshot: list[bytes], monkeypatch: pytest.MonkeyPatch, owner: object, name: str, error: Exception
) -> None:
    def refuse(*_: object, **__: object) -> NoReturn:
        raise error

    monkeypatch.setattr(owner, name, refuse)
    assert "no task" in hindrance_of(snapshot)


@pytest.mark.parametrize("tmpfs_mb", [0, 100])
def test_no_child_is_started_near_the_memory_limit(
    snapshot: list[bytes], monkeypatch: pytest.MonkeyPatch, tmpfs_mb: int
) -> None:
    monkeypatch.setattr(module, "killing_limit_mb", lambda: 256)
    monkeypatch.setattr(module, "used_mb", lambda _: 210 - tmpfs_mb)
    monkeypatch.setattr(module, "shared_mb", lambda: tmpfs_mb)
    monkeypatch.delattr(module, "_start_child")
    assert hindrance_of(snapshot) == "less than 48 MiB are left below the memory limit of 256 MiB"


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the limit")
def test_workers_count_towards_the_memory_limit(snapshot: list[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "killing_limit_mb", lambda: 256)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as worker:
        monkeypatch.setattr(module, "used_mb", lambda pid: 110 if pid in {os.getpid(), worker.pid} else 0)
        assert "below the memory limit" in hindrance_of(snapshot)


def test_long_proof_is_not_stuck_while_its_process_reads(
    snapshot: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Mock(wraps=time, monotonic=Mock(return_value=0.0))
    monkeypatch.setattr("replicas.daemon.disk.snapshot_check.time", clock)
    proofs: SimpleQueue[SnapshotProof] = SimpleQueue()

    def slow_chunks() -> Iterator[bytes]:
        (whole,), running = snapshot, proofs.get(timeout=60)
        for chunk in whole[:1], whole[1:2], whole[2:]:
            clock.monotonic.return_value += 0.75 * STUCK_S
            running.stop_if_stuck()
            yield chunk

    started = SnapshotProof(slow_chunks())
    proofs.put(started)
    until(lambda: started.result is not None)
    assert started.result == {"faults": [], "hindrance": ""}


def test_process_of_proof_yields_cpu_and_memory_to_the_replica(monkeypatch: pytest.MonkeyPatch) -> None:
    nice, path = Mock(), Mock()
    monkeypatch.setattr(proof_child, "os", Mock(nice=nice))
    monkeypatch.setattr(proof_child, "Path", path)
    monkeypatch.setattr(proof_child, "sys", Mock(platform="linux"))
    proof_child._yield_to_replica()
    nice.assert_called_once_with(proof_child.NICENESS)
    assert path.mock_calls == [call("/proc/self/oom_score_adj"), call().write_bytes(b"1000")]

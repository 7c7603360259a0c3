# SPDX-License-Identifier: Apache-2.0
"""EIO and ENOSPC at each operation of recorded workloads, and a disk that hangs.

To search deeper: `python -m tests.replicas.storage.crashes --failing --workloads 100`.
"""

import contextlib
import random
import threading

import pytest

from replicas.paxos.values import Ballot, Promised
from replicas.storage import Storage, StorageFailed
from tests.faults.sim.core.disk import SimulatedDisk, SimulatedFile
from tests.replicas.storage.crashes.disk_errors import every_failure
from tests.replicas.storage.crashes.package_copy import load
from tests.replicas.storage.harness import formatted, take_snapshot


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(3))
def test_disk_error_at_any_operation_is_fatal_and_loses_nothing(seed: int) -> None:
    """Storage raises StorageFailed and does no more I/O, and all acknowledged records survive any later crash."""
    problems, states = every_failure(load("small"), seed)
    assert not problems, problems[0]
    assert states > 100


@pytest.mark.parametrize("what", ["Making the first files", "Beginning a snapshot", "Writing the log"])
def test_disk_error_message_names_the_directory(what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine may have several replicas and disks."""

    def full(*_: object) -> None:
        raise OSError(28, "No space left on device")

    disk = SimulatedDisk(random.Random(1))
    storage = formatted(disk) if what != "Making the first files" else Storage.open(disk)
    work = {
        "Making the first files": lambda: storage.format(bytes(16)),
        "Beginning a snapshot": lambda: take_snapshot(storage, 1),
        "Writing the log": lambda: storage.sync([Promised(Ballot(7, 1))]),
    }
    monkeypatch.setattr(SimulatedDisk, "create", full)
    monkeypatch.setattr(SimulatedFile, "write_durable", full)
    with pytest.raises(StorageFailed, match=f"^{what} in {disk.name} failed: .*No space left"):
        work[what]()


@pytest.mark.parametrize("under_way", ["the next segment", "a read of the snapshot"])
def test_close_does_not_wait_for_hung_disk(under_way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Another thread is blocked in I/O. The process's exit releases the directory."""
    storage = formatted(SimulatedDisk(random.Random(1)))
    take_snapshot(storage, 1)
    inside, gate = threading.Event(), threading.Event()

    def hang(*_: object) -> None:
        inside.set()
        assert gate.wait(20)
        raise OSError(5, "the disk is back, and gone")

    monkeypatch.setattr(SimulatedFile, "sync", hang)
    monkeypatch.setattr(SimulatedFile, "read", hang)

    def work() -> None:
        with contextlib.suppress(StorageFailed):
            if under_way == "the next segment":
                storage.prepare()
            else:
                storage.read_snapshot(0, 1)

    worker = threading.Thread(target=work, daemon=True)
    worker.start()
    assert inside.wait(20)
    closer = threading.Thread(target=storage.close, daemon=True)
    closer.start()
    closer.join(5)
    waits = closer.is_alive()
    gate.set()
    worker.join()
    closer.join()
    assert not waits

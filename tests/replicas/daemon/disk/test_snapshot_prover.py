# SPDX-License-Identifier: Apache-2.0
"""When a replica proves its snapshots, and when it replaces one that has a fault. Proofs and clock are fakes."""

from collections.abc import Callable, Iterable
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from replicas.daemon.disk import snapshot_check
from replicas.daemon.disk.snapshot_check import NO_VERDICT_PAUSE_S, PAUSE_S, SnapshotProver, no_verdict
from replicas.machine.bugs import Fault, ObjectIdentity
from replicas.replica.snapshots import FailedSnapshot

FAULT = {"text": "Event 'x'", "is_unwritable": False}
GOOD = {"faults": [], "hindrance": ""}
BAD = {"faults": [FAULT], "hindrance": ""}


class FakeDaemon:
    """A daemon that has started from a snapshot of slot 1. It is its own core and snapshots' thread."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_s = 0.0
        self.proofs: list[Mock] = []
        self.requests = 0
        self.core = self.snapshots = self
        self.machine = SimpleNamespace(applied=0)
        self.unwritable: FailedSnapshot | None = None
        self.storage = SimpleNamespace(whole_snapshot=lambda: iter([b"state"]))
        self.store(1)
        monkeypatch.setattr(snapshot_check, "time", SimpleNamespace(monotonic=lambda: self.now_s))
        monkeypatch.setattr(snapshot_check, "SnapshotProof", self._begin_proof)
        self.prover = SnapshotProver(self)

    def _begin_proof(self, _chunks: Iterable[bytes]) -> Mock:
        self.proofs.append(Mock(result=None, cpu_s=0.1))
        return self.proofs[-1]

    def store(self, slot: int) -> None:
        self.storage.snapshot = SimpleNamespace(slot=slot)
        self.machine.applied = slot

    def wake_core(self) -> FakeDaemon:
        return self

    def run_then(self, work: Callable[[], object], then: Callable[[object], None]) -> None:
        then(work())

    def request_snapshot(self, *, is_optional: bool) -> None:
        assert is_optional
        self.requests += 1

    def wait(self, seconds: float) -> None:
        for _ in range(round(seconds)):
            self.now_s += 1
            self.prover.check()

    def prove(self, slot: int, result: Any, cpu_s: float = 0.1) -> None:
        """Stores a snapshot, and ends its proof with that result."""
        self.store(slot)
        count = len(self.proofs)
        while len(self.proofs) == count:
            assert self.now_s < 10_000
            self.wait(1)
        self.proofs[-1].result, self.proofs[-1].cpu_s = result, cpu_s
        self.wait(1)

    def facts(self) -> tuple[list[Any], str]:
        facts = self.prover.facts(self)
        return facts["snapshot_faults"], facts["snapshot_unproven"]


@pytest.fixture
def daemon(monkeypatch: pytest.MonkeyPatch) -> FakeDaemon:
    return FakeDaemon(monkeypatch)


def test_snapshot_that_the_start_has_loaded_is_not_proven(daemon: FakeDaemon) -> None:
    daemon.wait(1000)
    assert not daemon.proofs


def test_new_snapshot_is_proven_once_and_not_right_after_the_start(daemon: FakeDaemon) -> None:
    daemon.store(2)
    daemon.wait(PAUSE_S - 1)
    assert not daemon.proofs
    daemon.prove(2, GOOD)
    daemon.wait(1000)
    assert (len(daemon.proofs), daemon.requests, daemon.facts()) == (1, 0, ([], ""))


@pytest.mark.parametrize("cpu_s", [0.2, 0.5, 30])
def test_proofs_take_under_a_twentieth_of_the_time(daemon: FakeDaemon, cpu_s: float) -> None:
    daemon.prove(2, GOOD, cpu_s)
    began_s = daemon.now_s
    daemon.prove(3, GOOD)
    assert daemon.now_s - began_s > 20 * cpu_s


def test_no_proof_begins_while_another_runs(daemon: FakeDaemon) -> None:
    daemon.prove(2, None)
    daemon.store(3)
    daemon.wait(1000)
    assert len(daemon.proofs) == 1
    daemon.proofs[0].stop.assert_not_called()


@pytest.mark.parametrize("awaited_s", [0, 300])
def test_proof_of_a_replaced_snapshot_yields_to_a_newer_one_unless_a_backup_awaits_it(
    daemon: FakeDaemon, awaited_s: float
) -> None:
    daemon.prove(2, None)
    daemon.prover.prove_stored(awaited_s)
    daemon.store(3)
    daemon.prover.prove_stored(300)
    replaced, newer = daemon.proofs
    daemon.wait(awaited_s)
    replaced.stop.assert_not_called()
    daemon.wait(1)
    replaced.stop.assert_called_once()
    daemon.wait(1000)
    newer.stop.assert_not_called()


def test_backups_of_one_snapshot_share_its_proof(daemon: FakeDaemon) -> None:
    assert daemon.prover.prove_stored() is daemon.prover.prove_stored()


def test_snapshot_with_a_fault_is_replaced_once_the_state_has_changed(daemon: FakeDaemon) -> None:
    daemon.prove(2, BAD)
    daemon.wait(100)
    assert (daemon.facts(), daemon.requests) == (([FAULT], ""), 0)
    daemon.machine.applied = 3
    daemon.wait(100)
    assert daemon.requests == 1, "it is not repeated unless it has succeeded"
    daemon.prove(3, GOOD)
    assert daemon.facts() == ([], "")


def test_proof_without_a_verdict_keeps_the_fault_and_is_repeated(daemon: FakeDaemon) -> None:
    daemon.prove(2, BAD)
    daemon.prove(3, no_verdict("no memory"))
    assert daemon.facts() == ([FAULT], "no memory")
    began_s = daemon.now_s
    daemon.prove(3, GOOD)
    assert daemon.now_s - began_s >= NO_VERDICT_PAUSE_S
    assert daemon.facts() == ([], "")


def test_unwritable_object_is_reported_and_tried_again_once_the_state_has_changed(daemon: FakeDaemon) -> None:
    daemon.unwritable = FailedSnapshot(1, Fault(ObjectIdentity("n", "x", "Event"), "KeyError()"))
    daemon.wait(100)
    ((fault,), _) = daemon.facts()
    assert (fault["name"], fault["is_unwritable"], daemon.requests) == ("x", True, 0)
    daemon.machine.applied = 2
    daemon.wait(1)
    assert daemon.requests == 1

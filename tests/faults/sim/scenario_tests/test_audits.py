# SPDX-License-Identifier: Apache-2.0
"""The state audit never reports a divergence among correct replicas, under any faults.

(tests/replicas/replica/test_audits.py tests that a real divergence is found.)
"""

import pytest

from replicas.replica.audits import Auditor
from replicas.replica.core import Replica
from replicas.replica.peer_messages import AuditDigests
from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

pytestmark = pytest.mark.deep

SEEDS = range(8 * SCALE)


@pytest.fixture
def heard(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The slots of all audit digests that replicas have received."""
    slots: list[int] = []
    hears = Auditor.on_digests

    def noted(auditing: Auditor, source: int, account: AuditDigests) -> None:
        slots.append(account.slot)
        hears(auditing, source, account)

    monkeypatch.setattr(Auditor, "on_digests", noted)
    return slots


@pytest.mark.parametrize("seed", SEEDS)
def test_audit_reports_no_divergence_among_correct_replicas(seed: int, heard: list[int]) -> None:
    """The states match despite crashes, lost messages, damaged disks and restarts from snapshots."""
    simulation = run_group(seed, Options("audits"))  # a reported divergence would fail it
    assert len(set(heard)) > 5
    cores = [host.core for host in simulation.hosts.values() if isinstance(host.core, Replica)]
    assert not any(core._auditor._reported_parts or core._auditor._reported for core in cores)

# SPDX-License-Identifier: Apache-2.0
"""Audits of a long queue are less frequent, in proportion to their cost."""

import pytest

from replicas.replica import audits
from replicas.replica.audits import AUDIT_ENTRIES, AUDIT_MS
from tests.replicas.replica.backlog import Backlog


@pytest.mark.deep
def test_pause_after_audit_grows_with_its_weight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audits, "WEIGHT_PER_MS", 10)
    group = Backlog()
    group.put(10 * 3 * AUDIT_MS)
    group.use_for(3 * AUDIT_MS + AUDIT_MS // 2)
    assert group.audits() == 1
    group.use_for(AUDIT_MS)
    assert group.audits() == 2


def test_entries_between_audits_grow_with_their_weight() -> None:
    group = Backlog()
    group.put(audits.WEIGHT_PER_ENTRY * AUDIT_ENTRIES * 3 // 2)
    group.use_for(AUDIT_MS + 1000)
    for batch, expected in enumerate((1, 2)):
        for number in range(AUDIT_ENTRIES):
            group.replicas[group.leader_id]._router.submit(b"%d %d" % (batch, number), None)
        group.pass_ms(500)
        assert group.audits() == expected

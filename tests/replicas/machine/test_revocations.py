# SPDX-License-Identifier: Apache-2.0
"""The revoked grants in the replicated state."""

import pytest

from replicas.machine import revocations
from replicas.machine.core import Machine
from replicas.machine.log_commands import Revoke
from replicas.machine.revocations import missing_revocations
from tests.replicas.machine.harness import Bench, bench_of


def test_revocation_is_kept_once_and_is_in_snapshots(bench: Bench) -> None:
    for grant_id in ("b", "a", "b"):
        bench.do(Revoke(grant_id))
    assert list(Machine.restore([bench.machine.dump()]).revoked) == ["b", "a"]
    assert missing_revocations(bench.machine, {"d", "a", "c"}) == [Revoke("c"), Revoke("d")]


def test_version_11_keeps_none() -> None:
    bench = bench_of(11)
    bench.do(Revoke("a"))
    assert not bench.machine.revoked
    assert missing_revocations(bench.machine, {"a"}) == []


def test_full_group_keeps_the_earlier_ones_and_is_sent_no_more(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(revocations, "REVOKED_MAX", 2)
    for grant_id in "abc":
        bench.do(Revoke(grant_id))
    assert list(bench.machine.revoked) == ["a", "b"]
    assert missing_revocations(bench.machine, {"c"}) == []

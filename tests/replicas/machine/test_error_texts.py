# SPDX-License-Identifier: Apache-2.0
"""Replicas whose releases word an error differently have the same checksum and the same audit digests."""

import pytest

from replicas.machine.audit import AuditCursor, AuditDigester, digests
from replicas.migration.versions import FREE_TEXTS_SINCE
from replicas.objects.base import RefusalValue, Refused
from tests.replicas.machine.harness import bench_of

pytestmark = pytest.mark.no_twins  # these tests patch what a snapshot writes


def digests_after_errors(version: int) -> tuple[bytes, bytes]:
    """The checksum and the audit's digests after a refused call, a refused handle, and a bug in an object."""
    bench = bench_of(version)
    ann, bob = bench.open(), bench.open()
    with pytest.raises(RuntimeError):
        ann.attach("Lock", "x").release(None)
    bob.attach("Event", "x")
    bob.attach("Event", "broken").set()
    bench.object("broken").fault = Refused("internal", "a bug")
    digester = AuditDigester(bench.machine, AuditCursor().next(bench.machine))
    assert digester.step(10**6)
    return bench.machine.digest, digester.parts


def rewritten(monkeypatch: pytest.MonkeyPatch, code: str = "", text: str = "") -> None:
    def value(refusal: Refused) -> RefusalValue:
        return (code or refusal.code, text or refusal.message, refusal.details)

    monkeypatch.setattr(Refused, "value", property(value))


@pytest.mark.parametrize(("version", "agree"), [(FREE_TEXTS_SINCE - 1, False), (FREE_TEXTS_SINCE, True)])
def test_text_counts_only_below_version_12(monkeypatch: pytest.MonkeyPatch, version: int, agree: bool) -> None:
    checksum, parts = digests_after_errors(version)
    rewritten(monkeypatch, text="in other words")
    other_checksum, other_parts = digests_after_errors(version)
    assert (checksum == other_checksum, parts == other_parts) == (agree, agree)


def test_code_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    checksum, parts = digests_after_errors(FREE_TEXTS_SINCE)
    rewritten(monkeypatch, code="lock_lost")
    other_checksum, other_parts = digests_after_errors(FREE_TEXTS_SINCE)
    assert checksum != other_checksum
    assert all(other != digests(parts)[key] for key, other in digests(other_parts).items() if key < 0)

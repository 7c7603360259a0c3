# SPDX-License-Identifier: Apache-2.0
"""The mark in the directory of a corrupt replica."""

from replicas.replica.audits import CorruptionMark


def test_corruption_mark_round_trips_and_rejects_other_records() -> None:
    mark = CorruptionMark("It is wrong.", b"\x02what it was")
    assert CorruptionMark.decode(mark.encode()) == mark
    for other in (None, b"", b"\x00", b"\x02...", b"\x80..."):
        assert CorruptionMark.decode(other) is None

# SPDX-License-Identifier: Apache-2.0
"""Fetching a snapshot when its parts arrive in random order."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from replicas.replica.output import KeepSnapshotPart
from replicas.replica.peer_messages import SnapshotPart, SnapshotRequest
from replicas.replica.snapshots import PART_RETRY_MS, SnapshotFetch
from tests.histories import histories
from tests.replicas.replica.strategies import SMALL, quickly


def part(slot: int, offset: int) -> SnapshotPart:
    """Three bytes of a nine-byte snapshot."""
    known: dict[str, Any] = {"slot": slot, "offset": offset, "data": b"%03d" % slot, "total": 9, "last": offset == 6}
    return SnapshotPart(**{name: known.get(name, b"") for name in SnapshotPart._fields})


@quickly
@given(histories(st.tuples(st.sampled_from(["want", "answer", "answer", "stray", "newer", "late"]), SMALL), 40))
def test_snapshot_fetch_keeps_contiguous_parts_of_one_snapshot(steps: list[tuple[str, int]]) -> None:
    """Parts may be late, duplicated, or of another snapshot than the requested one."""
    fetching, now_ms, newest = SnapshotFetch(), 0, 10
    asked: list[SnapshotRequest] = []
    kept: tuple[int, int] | None = None
    for what, number in steps:
        now_ms += 10
        incoming: SnapshotPart | None = None
        match what:
            case "want" | "late":
                now_ms += PART_RETRY_MS if what == "late" else 0
                asked += [request for _, request in fetching.want(2, now_ms)]  # type: ignore[misc]
            case "newer":
                newest += 1
            case "stray":
                incoming = part(10 + number, 3 * (number % 3))
            case _ if asked:
                wanted = asked.pop()
                is_there = wanted.slot in {0, newest}
                incoming = part(newest, wanted.offset if is_there or number else 0)
        if incoming is None:
            continue
        work, requests = fetching.on_part(2, incoming, 5, now_ms)
        asked += [request for _, request in requests]  # type: ignore[misc]
        for one in work:
            assert isinstance(one, KeepSnapshotPart)
            if one.part.offset:
                assert kept == (one.part.slot, one.part.offset), f"{one.part} is added to {kept}"
            kept = (one.part.slot, one.part.offset + len(one.part.data))

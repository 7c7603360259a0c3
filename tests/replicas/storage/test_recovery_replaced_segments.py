# SPDX-License-Identifier: Apache-2.0
"""When a damaged oldest segment counts as replaced by the next one, so that the log may begin there."""

import random

import pytest

from replicas.paxos.values import Ballot
from replicas.storage import batches
from replicas.storage.batches import encode_entry
from replicas.storage.files import SECTOR
from replicas.storage.recovery import LogState, read_log
from replicas.storage.segments import segment_name
from tests.faults.sim.core.disk import SimulatedDisk
from tests.replicas.storage.harness import SEGMENT_BYTES, accepted

OLDEST, NEXT = 4, 5
NUMBER = 9
ENTRY = accepted(1, b"x" * 1_000)


def batch(segment: int, number: int = NUMBER, previous: bytes = b"p" * batches.CHAIN_BYTES) -> bytes:
    body = encode_entry(ENTRY)
    fields = {"promised": Ballot(1, 1), "chosen": 0, "first": 1, "last": 1, "previous": previous}
    sectors, _ = batches.encode(body, batches.sectors_for(len(body)), number=number, segment=segment, **fields)
    return sectors


def damaged(sectors: bytes) -> bytes:
    """Both headers stay intact."""
    return sectors[: SECTOR + 100] + b"damage" + sectors[SECTOR + 106 :]


def read(oldest: bytes, following: bytes) -> LogState:
    disk = SimulatedDisk(random.Random(0))
    for index, data in (OLDEST, oldest), (NEXT, following):
        disk.create(segment_name(index)).write(0, data.ljust(SEGMENT_BYTES, b"\0"))
    return read_log(disk, [OLDEST, NEXT], floor=0)


def test_log_begins_at_the_replacement() -> None:
    state = read(damaged(batch(OLDEST)), batch(NEXT))
    assert (state.rot, state.entries) == (None, {1: ENTRY})
    assert [segment.index for segment in state.segments] == [OLDEST, NEXT]


NOT_REPLACED = {
    "next segment is blank": (damaged(batch(OLDEST)), b""),
    "next segment has a misplaced copy": (damaged(batch(OLDEST)), batch(OLDEST)),
    "next segment has the following batch": (damaged(batch(OLDEST)), batch(NEXT, NUMBER + 1)),
    "next segment is of another log": (damaged(batch(OLDEST)), batch(NEXT, previous=b"q" * batches.CHAIN_BYTES)),
    "damaged batch is misplaced": (damaged(batch(NEXT)), batch(NEXT)),
    "older batch follows": (damaged(batch(OLDEST)) + batch(OLDEST, NUMBER - 1), batch(NEXT)),
}


@pytest.mark.parametrize("case", NOT_REPLACED)
def test_damage_of_a_segment_that_was_not_replaced_is_reported_for_it(case: str) -> None:
    assert read(*NOT_REPLACED[case]).rot == f"{segment_name(OLDEST)} is damaged at its beginning"


def test_older_sector_counts_as_damage_unless_it_is_inside_the_next_batch_of_the_same_log() -> None:
    first, older_sector = batch(OLDEST), batch(OLDEST, NUMBER - 1)[:SECTOR]

    def rot_after(previous: bytes) -> str | None:
        following = batch(OLDEST, NUMBER + 1, previous)
        return read(first + following[:SECTOR] + older_sector + following[2 * SECTOR :], b"").rot

    assert rot_after(batches.header_at(first, 0).chain) is None
    assert rot_after(b"q" * batches.CHAIN_BYTES) == f"{segment_name(OLDEST)} is damaged at its beginning"


def test_log_does_not_begin_at_a_misplaced_batch_of_another_segment() -> None:
    assert read(batch(NEXT), batch(NEXT)).rot == f"{segment_name(OLDEST)} is damaged at its beginning"

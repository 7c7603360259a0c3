# SPDX-License-Identifier: Apache-2.0
"""Examines what follows the last whole batch of the log: nothing, a torn batch, a doubtful batch, or damage.

batches.py defines these cases. A torn batch was never acknowledged, so it counts as nothing.
"""

from collections.abc import Iterable
from typing import NamedTuple

from replicas.storage import batches
from replicas.storage.batches import Header, Outcome
from replicas.storage.files import SECTOR
from replicas.storage.segments import segment_name


class RotError(Exception):
    """Durable data of the log is damaged or missing. The message says what, as the end of a sentence."""


class BatchPlace(NamedTuple):
    """Where a batch may begin."""

    segment: int
    data: bytes
    """The contents of that segment."""
    position: int


class _Sector(NamedTuple):
    """A written sector beyond the last whole batch."""

    segment: int
    position: int
    stamp: int
    """The batch number that the sector carries."""


def find_doubtful(
    places: Iterable[BatchPlace], *, number: int, previous: bytes, last_segment: int
) -> batches.Batch | None:
    """Returns the header and the salvaged body of batch `number` if it is doubtful; None if it is torn or absent.

    Args:
        places: where that batch may begin, in the order of the log.
        number: the number of the first batch that could not be read.
        previous: the chain hash of the batch before it.
        last_segment: the index of the segment in which reading has ended, for messages.

    Raises:
        RotError: the batch is damaged beyond repair.

    """
    start, others = _scan(places, number)
    outcome = Outcome.TORN
    header = None
    if start is not None:
        outcome, header = batches.classify(start.data, start.position, number)
        if header is not None and (header.previous, header.segment) != (previous, start.segment):
            raise RotError(f"{segment_name(last_segment)} is followed by what another log holds")
    if _was_durable(number, others, start, header):
        raise RotError(f"batch {number} of its log was durable and cannot be read in {segment_name(last_segment)}")
    if start is None or outcome is Outcome.TORN:
        return None
    if outcome is Outcome.ROT:
        where = f"number {number}, in {segment_name(start.segment)}"
        raise RotError(f"the last batch of its log ({where}) has no readable header, so what it promised is lost")
    assert header is not None
    return batches.Batch(header, batches.salvage(start.data, start.position, header))


def _scan(places: Iterable[BatchPlace], number: int) -> tuple[BatchPlace | None, list[_Sector]]:
    """Returns the first place where a batch was begun, if any, and the written sectors without the stamp `number`."""
    start = None
    others = []
    for place in places:
        for at in batches.written_sectors(place.data, place.position):
            if at == place.position and start is None:
                start = place
            stamp = batches.stamp_at(place.data, at)
            if stamp != number:
                others.append(_Sector(place.segment, at, stamp))
    return start, others


def _was_durable(number: int, others: list[_Sector], start: BatchPlace | None, header: Header | None) -> bool:
    """Whether something was written after batch `number`, which proves that this batch had become durable.

    `others` are the written sectors that lack its stamp. If its `start` and `header` are known, any of them outside the
    batch is proof. Otherwise only the stamp of a later batch is, since a power cut may have left any part of it.
    """
    if start is None or header is None:
        return any(sector.stamp > number for sector in others)
    extent = range(start.position, start.position + header.sectors * SECTOR)
    return any(sector.segment != start.segment or sector.position not in extent for sector in others)

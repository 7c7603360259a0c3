# SPDX-License-Identifier: Apache-2.0
"""Gives the calls of several histories the numbers and positions that they have in a merged history.

Each history has its own counters, so only the times of calls can be compared across histories.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from dthreading.testing.history.recorded import Call

__all__ = ["assign_positions", "renumber"]


class _CallBoundary(NamedTuple):
    """The beginning or the end of a call."""

    at: float
    is_end: bool
    call: Call


def renumber(call: Call, offset: int) -> Call:
    """Returns a copy of the call, with `offset` added to its number and to that of the call that it follows.

    `parked` is dropped, since no time is recorded for it.

    Raises:
        ValueError: the time of its beginning is unknown, or it has ended at an unknown time.

    """
    lacks_end_time = call.is_settled and call.returned_at is None
    if call.at is None or lacks_end_time:
        raise ValueError(f"a call without a time cannot be merged: {call}")
    copy = replace(call, number=call.number + offset, parked=None)
    if copy.after is not None:
        copy.after += offset
    return copy


def assign_positions(calls: Iterable[Call]) -> None:
    """Numbers the beginnings and ends of the calls in the order of their times, in place.

    The calls must come from `renumber`, which ensures that they have times.
    """
    boundaries = []
    for call in calls:
        assert call.at is not None
        boundaries.append(_CallBoundary(call.at, is_end=False, call=call))
        if call.returned is not None:
            assert call.returned_at is not None
            boundaries.append(_CallBoundary(call.returned_at, is_end=True, call=call))
    # At equal times, beginnings come first, so that the calls overlap.
    boundaries.sort(key=lambda boundary: (boundary.at, boundary.is_end))
    for position, boundary in enumerate(boundaries, 1):
        if boundary.is_end:
            boundary.call.returned = position
        else:
            boundary.call.called = position

# SPDX-License-Identifier: Apache-2.0
"""The difference between two byte strings, so that the log gets only the changed parts of a pickle.

The common prefix and suffix are cut off. Then a sample from the middle of the new bytes is searched for in the old
ones. If it is there, the parts before and after it are compared in the same way.
"""

from typing import Final, NamedTuple

from replicas.classes.worker_messages import Hunk

__all__ = ["difference"]

_SAMPLE_BYTES: Final = 32
"""The size of a sample. An accidental match makes the hunks larger, but never wrong."""

_SHORT_BYTES: Final = 8 * _SAMPLE_BYTES
"""A replacement up to this size is not worth splitting."""

_DEPTH_MAX: Final = 10
"""How often a range may be split. This bounds the time for bytes that differ in many places."""


class _Ranges(NamedTuple):
    """A range of the old bytes, and the range of the new ones to compare it with."""

    old_start: int
    old_end: int
    new_start: int
    new_end: int
    depth: int
    """The number of splits that have led to them."""


def difference(old: bytes, new: bytes) -> list[Hunk]:
    """Returns the hunks that turn `old` into `new`, in order. Each is (start in `old`, end, replacement)."""
    if old == new:
        return []
    if len(new) <= _SHORT_BYTES:
        return [(0, len(old), new)]
    hunks = []
    pending = [_Ranges(0, len(old), 0, len(new), depth=0)]
    while pending:
        ranges = _trim(old, new, pending.pop())
        halves = _split(old, new, ranges)
        if halves:
            pending += reversed(halves)  # so that the first is popped first
        elif ranges.old_start < ranges.old_end or ranges.new_start < ranges.new_end:
            hunks.append((ranges.old_start, ranges.old_end, new[ranges.new_start : ranges.new_end]))
    return hunks


def _trim(old: bytes, new: bytes, ranges: _Ranges) -> _Ranges:
    """The ranges without their common prefix and suffix."""
    old_start, old_end, new_start, new_end, depth = ranges
    prefix = _common_length(old[old_start:old_end], new[new_start:new_end], at_end=False)
    old_start += prefix
    new_start += prefix
    suffix = _common_length(old[old_start:old_end], new[new_start:new_end], at_end=True)
    return _Ranges(old_start, old_end - suffix, new_start, new_end - suffix, depth)


def _split(old: bytes, new: bytes, ranges: _Ranges) -> tuple[_Ranges, _Ranges] | None:
    """Splits the ranges at a sample that both contain. Returns None if there is none, or it is not worth it."""
    old_start, old_end, new_start, new_end, depth = ranges
    length = new_end - new_start
    if length <= _SHORT_BYTES or depth == _DEPTH_MAX:
        return None
    for offset in (length // 2, length // 4, length * 3 // 4):
        new_split = new_start + offset
        old_split = old.find(new[new_split : new_split + _SAMPLE_BYTES], old_start, old_end)
        if old_split >= 0:
            return (
                _Ranges(old_start, old_split, new_start, new_split, depth + 1),
                _Ranges(old_split, old_end, new_split, new_end, depth + 1),
            )
    return None


def _common_length(old: bytes, new: bytes, *, at_end: bool) -> int:
    """The length of the common prefix or suffix. Bisects, since only comparisons of slices are fast."""
    low = 0
    high = min(len(old), len(new))
    while low < high:
        middle = (low + high + 1) // 2
        if at_end:
            part = slice(-middle, -low or None)  # a stop of -0 would mean the start
        else:
            part = slice(low, middle)
        if old[part] == new[part]:
            low = middle
        else:
            high = middle - 1
    return low

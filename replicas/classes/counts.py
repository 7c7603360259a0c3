# SPDX-License-Identifier: Apache-2.0
"""Raises the counts of ready-made classes to a floor, so that no number repeats after their state was set back.

Some ready-made classes hand out numbers that their callers keep: an `Election` its fences, and a `Log` the numbers of
its entries. Suppose that an election has given out fence 7, and the group is then restored from a backup in which the
count is 5. The next leader would get 6, which a resource that has seen 7 would refuse. So the count first jumps to a
floor above the numbers that may have been given out.

The worker does that from outside, since users' subclasses run a source of those classes that cannot be changed. The
leader chooses the floor (`replicas/objects/fence_floors.py`).
"""

import functools
from collections.abc import Mapping
from typing import Any, Final

from dthreading.wire.classes.program import CONFIG, ELECTION, READY
from replicas.classes.methods import Methods
from replicas.classes.worker_messages import Stored
from replicas.migration.versions import CLOCK_FENCES_SINCE

_FENCE: Final = "_fence"
_END: Final = "_end"
_LOG: Final = f"{READY}.Log"

_GAPS: Final = "_Log__gaps"
"""The attribute with the start and the end of each range of numbers that a `Log` has skipped. No subclass has it."""

_COUNTS: Final = {
    ELECTION: _FENCE,
    CONFIG: "_version",
    f"{READY}.JobManager": "_count",
    _LOG: _END,
    f"{READY}.Members": "_version",
}
"""By class, the attribute from which the class takes the numbers that its callers keep."""


def floor_of(methods: Methods, stored: Stored) -> int:
    """Returns the floor of the object's count, or 0 if none applies.

    Below CLOCK_FENCES_SINCE, a leader sends the floor of elections with every object, also with those of other classes.
    """
    is_meant = stored.machine_version >= CLOCK_FENCES_SINCE or methods.is_derived_from(ELECTION)
    return stored.fence_floor if is_meant else 0


def count_of(methods: Methods) -> str:
    """Returns the name of the attribute that holds the class's count; "" if it has none."""
    return next((count for name, count in _COUNTS.items() if methods.is_derived_from(name)), "")


class CounterJump:
    """Raises the count in an object's attributes to the floor. `end` undoes that if the next method has not used it."""

    def __init__(self, state: dict[str, Any], count: str, floor: int) -> None:
        self._state = state
        self._count = count
        self._floor = floor
        self._former = {name: state[name] for name in (count, _GAPS) if name in state}
        if count == _END:
            state[_GAPS] = (*_gaps_of(state), (state[count], floor))
        state[count] = floor

    def end(self, *, has_answered: bool) -> None:
        """Undoes the jump if the method has taken no number, so that it does not count as that method's change.

        It stays if a caller may have been told the count, except in a `Log`, whose readers it would wake for nothing.
        """
        if self._state.get(self._count) == self._floor and (self._count == _END or not has_answered):
            if _GAPS not in self._former:
                self._state.pop(_GAPS, None)
            self._state.update(self._former)


def raise_count(state: dict[str, Any], count: str, floor: int) -> CounterJump | None:
    """Raises the count if it is too low, and returns the jump. Call it before a method that may change the object."""
    number = state.get(count)
    if type(number) is not int or number >= floor:
        return None
    if count == _FENCE and state.get("_who") != "":
        return None  # it is the present leader's fence
    return CounterJump(state, count, floor)


def keep_numbers_of_entries(classes: Mapping[str, type]) -> None:
    """Adapts a program's `Log`, whose own `read` counts back from the end and so would renumber what precedes a gap."""
    cls = classes.get(_LOG)
    if cls is None or "read" not in vars(cls):
        return
    read = vars(cls)["read"]

    @functools.wraps(read)
    def read_across_gaps(self: object, start: int = 0, most: int = 100) -> list[tuple[int, Any]]:
        gaps = _gaps_of(vars(self))
        skipped_later = sum(end - max(begin, start) for begin, end in gaps if end > start)
        entries: list[tuple[int, Any]] = read(self, start + skipped_later, most)
        for begin, end in reversed(gaps):
            entries = [(number - (end - begin) if number < end else number, entry) for number, entry in entries]
        return entries

    cls.read = read_across_gaps  # type: ignore[attr-defined]


def _gaps_of(state: dict[str, Any]) -> list[tuple[int, int]]:
    """Returns a log's gaps, in order. A gap beyond the log's end is void, since a subclass has set the count back."""
    return [(begin, end) for begin, end in state.get(_GAPS, ()) if end <= state[_END]]

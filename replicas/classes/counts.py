# SPDX-License-Identifier: Apache-2.0
"""Raises the counts of ready-made classes to a floor, so that no number repeats after their state was set back.

The worker does that from outside, since users' subclasses run a source of those classes that cannot be changed. The
leader chooses the floor (`replicas/objects/fence_floors.py`).
"""

from __future__ import annotations

from typing import Any, Final

from dthreading.wire.classes.program import CONFIG, ELECTION, READY
from dthreading.wire.versions import CLOCK_FENCES_SINCE
from replicas.classes.methods import Methods
from replicas.classes.worker_messages import Stored

__all__ = ["count_of", "floor_of", "raise_count"]

_FENCE: Final = "_fence"
_END: Final = "_end"

_COUNTS: Final = {
    ELECTION: _FENCE,
    CONFIG: "_version",
    f"{READY}.JobManager": "_count",
    f"{READY}.Log": _END,
    f"{READY}.Members": "_version",
}
"""By class, the attribute from which it takes the numbers that its callers keep."""


def floor_of(methods: Methods, stored: Stored) -> int:
    """The floor of the object's count. A leader of the previous release sends that of elections with every object."""
    is_meant = stored.machine_version >= CLOCK_FENCES_SINCE or methods.is_derived_from(ELECTION)
    return stored.fence_floor if is_meant else 0


def count_of(methods: Methods) -> str:
    """The name of the class's count; "" if it has none."""
    return next((count for name, count in _COUNTS.items() if methods.is_derived_from(name)), "")


def raise_count(state: dict[str, Any], count: str, floor: int, method: str) -> None:
    """Raises the count in an object's attributes, before a method that may change the object runs."""
    number = state.get(count)
    if type(number) is not int or number >= floor:
        return
    if count == _FENCE and state.get("_who") != "":
        return  # it is the present leader's fence
    if count == _END:
        if method == "read" or (method != "append" and not state.get("_entries")):
            return  # waiting readers would be woken for nothing
        state["_gaps"] = (*state.get("_gaps", ()), (number, floor))
    state[count] = floor

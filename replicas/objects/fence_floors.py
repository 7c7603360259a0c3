# SPDX-License-Identifier: Apache-2.0
"""Keeps fences from falling when state is lost.

A *fence* grows with each grant of a lock, and a storage system refuses writes with a lower fence than it has seen. If a
group were restored from a backup and counted on from there, the storage system would refuse its new holders.

Nothing in a state shows that it is an old copy, or that another group came before it. Only the time of day does, so
each new leader raises the fences to a *floor* that it takes from its clock (`RaiseFences`). A restore goes further.

An `Election` counts its terms in its own state, which a restore, a reset or a deletion sets back. So the leader gives
its worker a floor, to which that raises the count between two terms. Only the worker's result is logged, so replicas
need not agree on that floor. The numbers of a `Log` and the versions of a `Config` are raised in the same way, but only
after a restore or on a copy, since programs like them to be consecutive.
"""

import zlib
from typing import Final

FENCES_PER_S: Final = 100_000
"""More grants than a group makes in a second. A leader's fences start above this many for each second since 1970. So
they exceed those of every earlier group, and for centuries they stay below 2**53, where JSON and floats are exact.
"""

RESTORE_AHEAD_S: Final = 86_400
"""How far ahead of the clock a restore takes its floor. It covers a former leader whose clock had a wrong time zone."""

FENCE_LEAP: Final = 1_000_000_000_000
"""How far fences jump if this machine's clock is behind the last known fence: four months at `FENCES_PER_S`."""

_CLOCK_FENCE_MIN: Final = 10**13
"""A fence that was taken from the clock is above this, which is three years at `FENCES_PER_S`."""

DISCARDED_MAX: Final = 50_000
"""The most names in `DiscardedStates`, which take 4 MB. Beyond that, any name counts as discarded."""


def clock_floor(now_s: float) -> int:
    """Returns a number that no fence has reached by that time of day, unless a restore or a clock was ahead of it."""
    return int(now_s * FENCES_PER_S)


def fence_floor(last: int, now_s: float) -> int:
    """Returns the number above which fences continue after a loss. `last` is the last fence that is still known."""
    if clock_floor(now_s) > last:
        return clock_floor(now_s)
    return restore_floor(last, now_s)


def restore_floor(last: int, now_s: float) -> int:
    """As `fence_floor`, for a restore or a recovery."""
    ahead = clock_floor(now_s + RESTORE_AHEAD_S)
    if ahead > last:
        return ahead
    return last + FENCE_LEAP


def election_floor(fence: int, slot: int, now_ms: int) -> int:
    """Returns a number that no election's fence has exceeded, given the group's last fence and slot.

    Each term of an election takes at least one slot.
    """
    if fence < _CLOCK_FENCE_MIN:
        return fence + slot
    # Another restore may follow at once, and undo more slots than it skips fences. So the time counts in their place.
    # It advances between two floors that have a term and a loss between them, since each of those needs a synced entry.
    return fence + now_ms * FENCES_PER_S // 1000


class DiscardedStates:
    """The names under which an object of a class has lost its state, as far as this replica has seen."""

    def __init__(self) -> None:
        self.is_complete = True
        self._checksums: set[int] = set()

    def add(self, namespace: str, name: str) -> None:
        """Records that the object of this name was reset or dropped."""
        if len(self._checksums) >= DISCARDED_MAX:
            self.is_complete = False
        if self.is_complete:
            self._checksums.add(_checksum(namespace, name))

    def may_include(self, namespace: str, name: str) -> bool:
        """Returns whether the object may have lost a state. False is certain, and True is not."""
        return not self.is_complete or _checksum(namespace, name) in self._checksums


def _checksum(namespace: str, name: str) -> int:
    return zlib.crc32(ascii((namespace, name)).encode())

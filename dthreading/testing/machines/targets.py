# SPDX-License-Identifier: Apache-2.0
"""Decides which holds a nemesis should strike next, from what it has seen and struck. It does no I/O.

A *moment* is the set of objects that one program holds at one time. A strike at a random time would nearly always hit
a long hold, such as a job or a leader's lock, and miss the brief lock inside the job, under which the data is written.
So each fault prefers the moment with the most objects that this fault has not struck yet. Early and late pauses count
as different faults, since they show different bugs at the same moment.

By that rule alone, a short test could spend all its strikes on workers, and none on a leader. So *neglected* objects
take priority: those that are held most of the time, and whose holder has never been paused or cut off. Kills ignore
this priority, and so do the first early and the first late pause.

A pause inside a job's lock does not show whether the job is safe to repeat, since a fence refuses the stale write. So
later pauses treat the job as neglected until its holder has been paused outside that lock.
"""

from __future__ import annotations

import functools
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Literal, NamedTuple, TypeAlias

__all__ = ["PAUSES", "Fault", "Goal", "Moment", "Targets"]

Fault: TypeAlias = Literal["early pause", "late pause", "cut", "kill"]

PAUSES: Final[tuple[Fault, ...]] = ("early pause", "late pause")

Moment: TypeAlias = frozenset[str]
"""The titles of the objects, such as "Lock orders"."""

Goal: TypeAlias = Callable[[Moment], bool]
"""Tells whether a moment is good enough, even one never seen before, as when each job has its own lock."""


class _Rank(NamedTuple):
    """How good a moment is for a fault. Each field counts objects, and the fields are compared in order."""

    neglected: int
    new: int
    """Those that this fault has not struck."""
    held: int
    new_and_brief: int
    """Those of `new` that are free most of the time, and that a strike is unlikely to meet by chance."""


class Targets:
    """What one nemesis knows about the holds of its programs."""

    def __init__(self) -> None:
        self._moments: set[Moment] = set()
        """Those that were seen, and can be expected to come again."""
        self._look_count = 0
        self._sightings: Counter[str] = Counter()
        """In how many looks each object was held."""
        self._struck: defaultdict[Fault, set[str]] = defaultdict(set)
        self._paused_outside_brief_holds: set[str] = set()
        """The objects whose holder was paused while it had no brief hold, such as the lock inside a job."""

    @property
    def seen(self) -> set[str]:
        """The objects that a program was seen to hold."""
        return set(self._sightings)

    @property
    def struck(self) -> set[str]:
        """The objects whose holder any fault has struck."""
        return set[str]().union(*self._struck.values())

    def record_look(self, moments: Iterable[Moment]) -> None:
        """Records what each of the programs holds now."""
        holding = {moment for moment in moments if moment}
        self._moments |= holding
        self._look_count += 1
        self._sightings.update(set[str]().union(*holding))

    def record_strike(self, fault: Fault, moment: Moment) -> None:
        self._struck[fault] |= moment
        if fault in PAUSES and moment <= self._usually_held():
            self._paused_outside_brief_holds |= moment

    def forget(self, missed: Goal) -> None:
        """Forgets the moments that meet this goal, since none came in time. They count again once they are seen."""
        self._moments = {moment for moment in self._moments if not missed(moment)}

    def needs_holder(self, fault: Fault) -> bool:
        """Whether the next strike with this fault must go to a holder, and not to a program that holds nothing."""
        return not self._struck[fault] or bool(self._neglected(fault))

    def goals(self, fault: Fault) -> Iterator[Goal]:
        """Yields a goal for each rank of the known moments, best first. Omits the worst, which any hold reaches."""
        neglected = self._neglected(fault)
        struck = self._struck[fault]
        usual = self._usually_held()

        def rank(moment: Moment) -> _Rank:
            new = moment - struck
            is_pause_in_brief_hold = fault in PAUSES and not moment <= usual
            neglected_count = 0 if is_pause_in_brief_hold else len(moment & neglected)
            return _Rank(neglected_count, len(new), len(moment), len(new - usual))

        def reaches(wanted: _Rank, moment: Moment) -> bool:
            return rank(moment) >= wanted

        ranks = sorted(set(map(rank, self._moments)), reverse=True)
        for wanted in ranks[:-1]:
            yield functools.partial(reaches, wanted)

    def _usually_held(self) -> set[str]:
        expected = set[str]().union(*self._moments)
        return {title for title in expected if self._sightings[title] > self._look_count / 2}

    def _neglected(self, fault: Fault) -> set[str]:
        is_first_pause = fault in PAUSES and not self._struck[fault]
        if fault == "kill" or is_first_pause:
            return set()
        uncut = self._usually_held() - self._struck["cut"]
        if fault in PAUSES:
            return uncut - self._paused_outside_brief_holds
        return uncut - self._struck["early pause"] - self._struck["late pause"]

# SPDX-License-Identifier: Apache-2.0
"""Watches the running programs, and stops one at the moment that `Targets` ranks highest.

A *moment* is the set of objects that a program holds at one time. It is too early to stop the program when a moment
begins, since it has read nothing yet. Near the end it is too late, since it may have written already. So moments are
timed, and a later one with as many objects is struck in its first half.

A job that a strike has interrupted is not struck when it is delivered again. It may have been done already, in which
case a careful program writes nothing.
"""

from __future__ import annotations

import random
import statistics
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable
from typing import Final, NamedTuple

from dthreading.testing.machines.holders import Holders, moment_of, moments_in, stop_if_holding, uses_resource
from dthreading.testing.machines.programs import Program
from dthreading.testing.machines.targets import Fault, Goal, Moment, Targets
from dthreading.wire.admin.answers import ShownHold

__all__ = ["Aim", "Aimed"]

LOOK_S: Final = 0.003
"""The time between two looks at the programs. A lock around one write is held for a few milliseconds."""

BRIEF_WATCH_S: Final = 0.3
"""How long the programs are watched before the first strike, unless they have enough jobs for a longer watch."""

BACKLOG_LEFT_MIN: Final = 0.8
"""The jobs are enough if more than this fraction of them still waits after the brief watch."""

PATIENCE_S: Final = (1.5, 0.75)
"""How long the best moment is awaited, and then the second best."""

LENGTH_MAX_S: Final = 0.5
"""A moment counts as this long if it is longer, or has not been seen to end."""

LENGTHS_MAX: Final = 5
"""How many recent lengths are kept. Their median is used, so that a moment prolonged by a fault does not count."""

STOP_BETWEEN: Final = (0.15, 0.5)
"""The fractions of a moment's length between which its program is stopped."""


class Aimed(NamedTuple):
    """The program to strike."""

    program: Program
    holds: list[ShownHold]
    """What it holds, now that it is stopped. Empty if it is still running, because every attempt has missed."""


class _Sighting(NamedTuple):
    """A program's present moment."""

    moment: Moment
    since: float
    latest: float
    has_known_start: bool
    """False if the moment had already begun at the first look. Then `since` is the time of that look."""


class Aim:
    """Finds the moments for the strikes of one nemesis. `programs` returns those that may be struck."""

    def __init__(
        self, holders: Holders, targets: Targets, programs: Callable[[], list[Program]], ending: threading.Event
    ) -> None:
        self._holders = holders
        self._targets = targets
        self._programs = programs
        self._ending = ending
        self._watched_s = 0.0
        self._look_s = 0.0
        """How long the latest look has taken."""
        self._sightings: dict[Program, _Sighting] = {}
        self._lengths_s: defaultdict[int, deque[float]] = defaultdict(lambda: deque(maxlen=LENGTHS_MAX))
        """The lengths of recent moments, by their number of objects, since the names may differ from job to job."""
        self._interrupted_jobs: set[str] = set()
        """The descriptions of the struck jobs. Each is passed over only once, since all jobs may look alike."""
        self._repeated_jobs: list[ShownHold] = []
        """The deliveries that are passed over."""
        # Not the seeded generator: the number of attempts varies, and would change its later draws.
        self._rng = random.SystemRandom()

    def watch(self, total_s: float) -> None:
        """Watches what the programs hold, until they have been watched for `total_s` seconds over all calls.

        The first call may return sooner, since a test may have prepared only enough work for one immediate strike.
        """
        if all(map(uses_resource, self._programs())):
            return  # a resource shows the moment between a read and a write, and no other is better
        self._sightings = {}
        if not self._watched_s:
            backlog = self._holders.backlog(self._programs())
            self._watch_until(BRIEF_WATCH_S)
            if self._holders.backlog(self._programs()) <= BACKLOG_LEFT_MIN * backlog:
                return
        self._watch_until(total_s)

    def stop(self, fault: Fault, preferred: Program) -> Aimed | None:
        """Stops a program at the best moment for the fault.

        Returns None if all known moments are equally good, or if none of the better ones comes in time.
        """
        self._sightings = {}
        for is_good, patience_s in zip(self._targets.goals(fault), PATIENCE_S, strict=False):
            if aimed := self._await(is_good, preferred, patience_s):
                return aimed
            self._targets.forget(is_good)
        return None

    def pass_over(self, holds: list[ShownHold]) -> None:
        """Avoids the next delivery of the jobs among these holds, which are about to be struck."""
        self._interrupted_jobs.update(self._holders.describe(hold) for hold in holds if "queue" in hold)

    def _watch_until(self, total_s: float) -> None:
        deadline = time.monotonic() + total_s - self._watched_s
        while time.monotonic() < deadline and not self._ending.wait(LOOK_S):
            self._look()
        self._watched_s = max(self._watched_s, total_s)

    def _await(self, is_good: Goal, preferred: Program, patience_s: float) -> Aimed | None:
        """Stops a program at a good moment, or leaves it running if every attempt misses. None if no moment comes."""
        deadline = time.monotonic() + patience_s
        fraction = self._rng.uniform(*STOP_BETWEEN)
        missed = None

        def are_good(holds: list[ShownHold]) -> bool:
            return is_good(moment_of(holds)) and not any(map(self._track_redelivery, holds))

        while time.monotonic() < deadline and not self._ending.wait(LOOK_S):
            self._look()
            good = [program for program, sighting in self._sightings.items() if is_good(sighting.moment)]
            if not good:
                continue
            program = preferred if preferred in good else good[0]
            missed = Aimed(program, [])
            delay_s = self._delay_s(program, fraction)
            if delay_s > LOOK_S + self._look_s:  # there is time for another look
                continue
            self._ending.wait(max(0.0, delay_s))
            if holds := stop_if_holding(self._holders, program, are_good):
                return Aimed(program, holds)
        return missed

    def _track_redelivery(self, hold: ShownHold) -> bool:
        """Records the hold if it is the next delivery of a struck job. Returns whether it is such a delivery."""
        if "queue" in hold and (job := self._holders.describe(hold)) in self._interrupted_jobs:
            self._interrupted_jobs.remove(job)
            self._repeated_jobs.append(hold)
        return hold in self._repeated_jobs

    def _delay_s(self, program: Program, fraction: float) -> float:
        """How long it is until the program should be stopped in its present moment."""
        if uses_resource(program):  # the resource tells when the program has read, so no estimate is needed
            return 0.0
        sighting = self._sightings[program]
        length_s = min(statistics.median_low(self._lengths_s[len(sighting.moment)] or [LENGTH_MAX_S]), LENGTH_MAX_S)
        if not sighting.has_known_start:  # it may be nearly over, unless it outlasts the usual length
            return sighting.since + length_s - time.monotonic()
        return sighting.since + fraction * length_s - time.monotonic()

    def _look(self) -> None:
        asked = time.monotonic()
        moments = moments_in(self._holders.sessions(), self._programs())
        self._targets.record_look(moments.values())
        self._look_s = time.monotonic() - asked
        # On a busy host a look takes as long as a short hold. So the answer is dated halfway through the look, and a
        # change halfway between two looks.
        now = asked + self._look_s / 2
        earlier, self._sightings = self._sightings, {}
        for program, moment in moments.items():
            former = earlier.get(program, _Sighting(moment, now, now, has_known_start=False))
            if former.moment == moment:
                self._sightings[program] = former._replace(latest=now)
                continue
            changed = (former.latest + now) / 2
            if former.has_known_start:
                self._lengths_s[len(former.moment)].append(changed - former.since)
            self._sightings[program] = _Sighting(moment, changed, now, has_known_start=True)

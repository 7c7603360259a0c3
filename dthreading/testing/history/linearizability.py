# SPDX-License-Identifier: Apache-2.0
"""Checks one object's history for linearizability: the search of Wing and Gong, with Lowe's improvements.

Each call takes effect at one moment between its beginning and its end; one that did not return may do so at any moment
after its beginning, or never. The search looks for an order of those moments in which the model gives every answer that
was seen. It goes along the ends of the calls, and lets something take effect only when the call that ends next needs it
("just in time"); a configuration (which end is next, which pending calls have taken effect, the state) is tried
once; and each object is searched by itself, since orders that exist for each exist for all together (Herlihy, Wing).

J. Wing, C. Gong: Testing and Verifying Concurrent Objects, 1993. G. Lowe: Testing for Linearizability, 2017.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final, TypeAlias

from dthreading.testing.history.models.model import Model, State
from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call, Outcome

__all__ = ["CONFIGURATIONS_MAX", "Finding", "Verdict", "beginning", "search"]

CONFIGURATIONS_MAX: Final = 200_000
"""How many configurations are tried before the search gives up: some seconds of one core."""

TRIES_PER_CONFIGURATION_MAX: Final = 50
"""Bounds the steps that lead to known configurations, which nothing else counts. A model can have very many paths to
the same few states: which of twenty items came back when a session ended, for one.
"""

STATES_SHOWN_MAX: Final = 4
"""How many of the possible states are kept for the report."""


class Verdict(Enum):
    LINEARIZABLE = "linearizable"
    VIOLATION = "not linearizable"
    UNDECIDED = "undecided"


@dataclass(frozen=True, slots=True)
class Moment:
    """One part of a call, which takes effect atomically."""

    call: Call
    part: str
    index: int
    after: int | None
    """The moment that must take effect before this one."""
    before: int | None
    """The moment that must not take effect before this one: the end of its session."""
    equivalent: int | None
    """For a call with an unknown outcome, an earlier equivalent one, which goes first."""


@dataclass(slots=True)
class Finding:
    """The verdict, and the evidence for it."""

    verdict: Verdict
    configurations: int
    culprit: Call | None = None
    """The first call to return that no order explains, together with all calls that returned before it."""
    forgotten: tuple[Call, ...] = ()
    """Lost wake-ups: all answers are explained, but in every such order these calls could have gone on at the end."""
    states: list[State] = field(default_factory=list)
    """The possible states when the culprit returned, at most STATES_SHOWN_MAX."""
    order: list[Call] = field(default_factory=list)
    """For LINEARIZABLE, an order that explains the history; a call appears once for each of its moments."""


Configuration: TypeAlias = tuple[int, int, State]
"""(how many ends have been passed, a bit set of the pending moments that have taken effect, the state)."""


class _Search:
    def __init__(self, model: Model, calls: Sequence[Call]) -> None:
        self.model = model
        model.prepare(calls)
        self.moments: list[Moment] = []
        ends: list[tuple[float, int]] = []
        last_of: dict[int, int] = {}
        endings: dict[str, int] = {}
        last_with_key: dict[object, int] = {}
        for call in sorted(calls, key=lambda call: (call.operation != SESSION_ENDED, call.called)):
            previous = last_of.get(call.after) if call.after is not None else None
            for part in model.parts(call):
                index = len(self.moments)
                key = None if call.is_settled else model.equivalence_key(call)
                earlier = last_with_key.get(key) if key is not None else None
                last_with_key[key] = index
                self.moments.append(Moment(call, part, index, previous, endings.get(call.session), earlier))
                if call.is_settled:
                    ends.append((call.end, index))
                previous = index
            if call.operation == SESSION_ENDED:
                endings[call.session] = index
            last_of[call.number] = index
        self.closed: dict[int, int] = {}
        """By the moment of a session's end: a bit set of its unsettled calls, which cannot take effect after that."""
        for moment in self.moments:
            if moment.before is not None and not moment.call.is_settled:
                self.closed[moment.before] = self.closed.get(moment.before, 0) | 1 << moment.index
        self.forgotten: tuple[Call, ...] = ()
        self.ends = [index for _, index in sorted(ends)]
        self.ranks = {index: rank for rank, index in enumerate(self.ends)}
        self.candidates = self._candidates()

    def _candidates(self) -> list[list[Moment]]:
        """For each end, the moments that may come before it, the likely ones first. Last, those left after all ends."""
        estimates = self.model.estimates([moment.call for moment in self.moments if moment.after is None])

        def likelihood(moment: Moment) -> tuple[float, float, int]:
            call = moment.call
            guess = estimates.get(call.number) if moment.after is None else None
            position, rank = guess or (call.end if call.is_settled else math.inf, math.inf)
            return position, rank, moment.index

        to_begin = deque(sorted(self.moments, key=lambda moment: moment.call.called))
        pending: dict[int, Moment] = {}
        lists = []
        for index in self.ends:
            while to_begin and to_begin[0].call.called < self.moments[index].call.end:
                moment = to_begin.popleft()
                pending[moment.index] = moment
            lists.append(sorted(pending.values(), key=likelihood))
            del pending[index]
        return [*lists, sorted([*pending.values(), *to_begin], key=likelihood)]

    def successors(self, configuration: Configuration) -> Iterator[tuple[Configuration, Moment]]:
        """The configurations that are one moment later."""
        passed, done, state = configuration
        ending = self.ends[passed] if passed < len(self.ends) else -1
        for moment in self.candidates[passed]:
            if not self._is_enabled(moment, passed, done):
                continue
            # After a session's end only the state shows which of its unsettled calls took effect. So all are marked as
            # done, which merges configurations that differ in nothing else.
            bit = 1 << moment.index | self.closed.get(moment.index, 0)
            for next_state in self.model.steps(state, moment.call, moment.part):
                if moment.index == ending:
                    yield self._pass_ends(passed + 1, done, next_state), moment
                elif next_state != state or moment.call.is_settled or moment.call.operation in {SESSION_ENDED, UNDO}:
                    yield (passed, done | bit, next_state), moment

    def _is_enabled(self, moment: Moment, passed: int, done: int) -> bool:
        if done >> moment.index & 1:
            return False
        if moment.before is not None and done >> moment.before & 1:
            return False
        if moment.equivalent is not None and not done >> moment.equivalent & 1:
            return False
        if moment.after is None or done >> moment.after & 1:
            return True
        return self.ranks.get(moment.after, passed) < passed  # a moment leaves `done` once its end is passed

    def _pass_ends(self, passed: int, done: int, state: State) -> Configuration:
        """Skips the ends whose moments have taken effect, and clears their bits: `passed` implies them."""
        while passed < len(self.ends) and done >> self.ends[passed] & 1:
            done &= ~(1 << self.ends[passed])
            passed += 1
        return passed, done, state

    def run(self, most: int, *, settled: bool) -> Finding:
        """Searches depth first, so that a correct history is usually confirmed at the first attempt."""
        start = (0, 0, self.model.initial())
        seen: set[Configuration] = {start}
        path: list[Moment] = []
        stack = [self.successors(start)]
        if self._is_final(start, settled=settled):
            return Finding(Verdict.LINEARIZABLE, 1)
        _, _, initial_state = start
        deepest, states, tries = 0, [initial_state], 0
        while stack:
            step = next(stack[-1], None)
            tries += 1
            if step is None:
                stack.pop()
                if path:
                    path.pop()
                continue
            configuration, moment = step
            if configuration in seen and tries < TRIES_PER_CONFIGURATION_MAX * most:
                continue
            if len(seen) >= most or tries >= TRIES_PER_CONFIGURATION_MAX * most:
                return Finding(Verdict.UNDECIDED, len(seen))
            seen.add(configuration)
            if self._is_final(configuration, settled=settled):
                return Finding(Verdict.LINEARIZABLE, len(seen), order=[one.call for one in (*path, moment)])
            passed, _, state = configuration
            if passed > deepest:
                deepest, states = passed, [state]
            elif passed == deepest and len(states) < STATES_SHOWN_MAX and state not in states:
                states.append(state)
            stack.append(self.successors(configuration))
            path.append(moment)
        if deepest == len(self.ends):
            return Finding(Verdict.VIOLATION, len(seen), forgotten=self.forgotten, states=states)
        culprit = self.moments[self.ends[deepest]].call
        return Finding(Verdict.VIOLATION, len(seen), culprit, states=states)

    def _is_final(self, configuration: Configuration, *, settled: bool) -> bool:
        """Whether the history may end in this configuration: all answers are explained and, if it is `settled`, all
        lost sessions have ended, all undos have taken effect, and no wake-up is lost.
        """
        passed, done, _ = configuration
        if passed < len(self.ends):
            return False
        if not settled:
            return True
        for moment in self.candidates[passed]:
            if moment.call.operation in {SESSION_ENDED, UNDO} and self._is_enabled(moment, passed, done):
                return False
        forgotten = self._forgotten(configuration)
        self.forgotten = forgotten or self.forgotten
        return not forgotten

    def _forgotten(self, configuration: Configuration) -> tuple[Call, ...]:
        """The calls that have not returned although they could go on, or have taken effect."""
        passed, done, state = configuration
        forgotten: dict[int, Call] = {}
        for moment in self.candidates[passed]:
            call = moment.call
            if call.outcome is not Outcome.OPEN or call.operation == SESSION_ENDED:
                continue
            if moment.before is not None and done >> moment.before & 1:
                continue
            if done >> moment.index & 1:
                is_forgotten = moment.index + 1 == len(self.moments) or self.moments[moment.index + 1].call is not call
            else:
                is_forgotten = self._is_enabled(moment, passed, done) and self._has_step(moment, state)
            if is_forgotten:
                forgotten[call.number] = call
        return tuple(forgotten.values())

    def _has_step(self, moment: Moment, state: State) -> bool:
        return any(True for _ in self.model.steps(state, moment.call, moment.part))


def search(model: Model, calls: Sequence[Call], *, most: int = CONFIGURATIONS_MAX, settled: bool = False) -> Finding:
    """Looks for an order of `calls` that `model` explains.

    Args:
        model: the model of the object that was called. Used for this search only.
        calls: in any order.
        most: how many configurations to try before giving up.
        settled: the program is idle at the end of the history. So a call that has not returned must be unable to go
            on, or a wake-up was lost.

    """
    finding = _Search(model, calls).run(most, settled=settled)
    return _shortened(model, calls, finding, most) if finding.culprit is not None else finding


def _shortened(model: Model, calls: Sequence[Call], finding: Finding, most: int) -> Finding:
    """The finding for the shortest prefix that has no order.

    The first search knew the later answers of pending calls, and may have stopped sooner because of them. No extension
    of a prefix without an order has one, so bisection finds the shortest.
    """
    ends = sorted(call.returned for call in calls if call.is_settled and call.returned is not None)

    def judge(end: int) -> Finding:
        return _Search(model, beginning(calls, end)).run(most, settled=False)

    first = bisect_left(ends, True, hi=len(ends) - 1, key=lambda end: judge(end).verdict is Verdict.VIOLATION)
    shortest = judge(ends[first])
    if shortest.culprit is None:
        return finding  # the search of that prefix gave up
    culprit = next(call for call in calls if call.returned == ends[first])
    return replace(shortest, culprit=culprit, configurations=finding.configurations)


def beginning(calls: Sequence[Call], end: int) -> list[Call]:
    """The prefix of the history up to that position. Calls that returned later are open in it."""
    begun = [call for call in calls if call.called < end]
    return [
        replace(call, outcome=Outcome.OPEN, value=None, returned=None)
        if call.returned is not None and call.returned > end
        else call
        for call in begun
    ]

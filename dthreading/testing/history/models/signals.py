# SPDX-License-Identifier: Apache-2.0
"""The models of Semaphore, BoundedSemaphore, Event and Barrier.

Semaphore: acquire(blocking, timeout), release(n), resize(n), value(). Event: set(), clear(), is_set(), wait(timeout).
Barrier: wait(timeout), abort(), reset(), n_waiting(), broken(), parties().
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, may_fail
from dthreading.testing.history.recorded import Call, Error, Outcome

__all__ = ["Barrier", "BoundedSemaphore", "Event", "Semaphore"]


class Permits(NamedTuple):
    """A semaphore's state."""

    free: int
    taken: tuple[tuple[str, int], ...]
    """Sorted pairs of a session and its acquires minus its releases. Kept only if some session will end."""
    is_counter: bool
    """A session has released more than it acquired, so permits no longer return when sessions end."""
    added: int = 0
    """By how much `resize` has changed the limit."""


class Semaphore(Model):
    """`threading.Semaphore(value)`. A session's permits return at its end, unless it is used as a counter."""

    def __init__(self, value: int = 1, *_: Any) -> None:
        super().__init__()
        self.value = value

    def initial(self) -> Permits:
        return Permits(self.value, (), is_counter=False)

    def do_acquire(self, state: Permits, call: Call) -> Answers:
        if state.free > 0:
            yield True, self._taken(state._replace(free=state.free - 1), call.session, 1)
        elif may_fail(call):
            yield False, state

    def do_release(self, state: Permits, call: Call) -> Answers:
        n = call.argument(0, 1)
        if self._is_invalid_release(state, n):
            yield Error("ValueError"), state
        else:
            taken = dict(state.taken)
            for session in self.releasable_sessions(call, [session for session in taken if taken[session] >= n]):
                yield None, self._taken(state._replace(free=state.free + n), session, -n)

    def do_value(self, state: Permits, call: Call) -> Answers:
        yield max(0, state.free), state

    def do_resize(self, state: Permits, call: Call) -> Answers:
        added = call.argument(0, 0) - self.value
        yield None, state._replace(free=state.free + added - state.added, added=added)

    def _is_invalid_release(self, state: Permits, n: int) -> bool:
        return n < 1

    def _taken(self, state: Permits, session: str, n: int) -> Permits:
        if state.is_counter or not self.ending:
            return state
        taken = dict(state.taken)
        left = taken.pop(session, 0) + n
        if left < 0:
            return state._replace(taken=(), is_counter=True)
        if left:
            taken[session] = left
        return state._replace(taken=tuple(sorted(taken.items())))

    def ended(self, state: Permits, session: str) -> Iterable[Permits]:
        taken = dict(state.taken)
        returning = taken.pop(session, 0)
        yield state._replace(free=state.free + returning, taken=tuple(sorted(taken.items())))
        if state.is_counter and state.free == self.value and not state.added:
            # It is in its initial state, so the group may drop it and the next caller create it anew.
            yield self.initial()

    def undone(self, state: Permits, call: Call) -> Iterable[Permits]:
        if self._is_invalid_release(state, 1):
            return (state,)
        return (self._taken(state._replace(free=state.free + 1), call.session, -1),)


class BoundedSemaphore(Semaphore):
    """`threading.BoundedSemaphore(value)`."""

    def _is_invalid_release(self, state: Permits, n: int) -> bool:
        return n < 1 or state.free + n > self.value + state.added


class Event(Model):
    """`threading.Event`. A wait succeeds if the flag was set at some moment while it lasted."""

    def initial(self) -> bool:
        return False

    def do_set(self, state: bool, call: Call) -> Answers:
        yield None, True

    def do_clear(self, state: bool, call: Call) -> Answers:
        yield None, False

    def do_is_set(self, state: bool, call: Call) -> Answers:
        yield state, state

    def do_wait(self, state: bool, call: Call) -> Answers:
        if state:
            yield True, state
        elif call.argument(0, None) is not None:
            yield False, state


class Round(NamedTuple):
    """A barrier's state."""

    arrived: tuple[tuple[int, str], ...]
    """(call number, session) of the waiters, in order of arrival."""
    going: frozenset[tuple[int, int]]
    """(call number, index) of the waits that were released and have not returned."""
    failed: frozenset[int]
    """The waits that will raise BrokenBarrierError."""
    broken: bool


class Barrier(Model):
    """`threading.Barrier(parties, has_action, timeout)`. Waits get the indices 0 to parties - 1 in order of arrival.

    While the action may be running the barrier is full, and any wait, abort or reset waits for its end. A wait that
    raised anything but BrokenBarrierError is the one that ran the action.
    """

    def __init__(self, parties: int, has_action: bool = False, timeout: float | None = None, *_: Any) -> None:
        super().__init__()
        self.parties = int(parties)
        self.has_action = has_action
        self.timeout = timeout

    def initial(self) -> Round:
        return Round((), frozenset(), frozenset(), broken=False)

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._certain = frozenset(call.number for call in calls if call.outcome is Outcome.RETURNED)
        self._awaited = frozenset(call.number for call in calls if call.outcome is not Outcome.UNKNOWN)

    def parts(self, call: Call) -> tuple[str, ...]:
        return ("arrive", "depart") if call.operation == "wait" else super().parts(call)

    def do_arrive(self, state: Round, call: Call) -> Answers:
        seen = Error(call.value) if call.outcome is Outcome.RAISED else call.value  # only `do_depart` judges it
        for one in self._resolved(state):
            if one.broken:
                if call.outcome is not Outcome.RETURNED:
                    yield seen, one._replace(failed=one.failed | {call.number})
            elif call.outcome is not Outcome.RETURNED or call.value == len(one.arrived):
                joined = one._replace(arrived=(*one.arrived, (call.number, call.session)))
                yield seen, self._let_through(joined) if self._is_full(joined) and not self.has_action else joined

    def do_depart(self, state: Round, call: Call) -> Answers:
        if call.outcome is Outcome.RAISED and call.value != "BrokenBarrierError":
            if self._is_full(state) and any(number == call.number for number, _ in state.arrived):
                yield Error(call.value), self._break(state, call.number)
            return
        for one in self._resolved(state):
            for number, index in one.going:
                if number == call.number:
                    yield index, one._replace(going=one.going - {(number, index)})
            if call.number in one.failed:
                yield Error("BrokenBarrierError"), one._replace(failed=one.failed - {call.number})
            elif self._may_break(call) and any(number == call.number for number, _ in one.arrived):
                yield Error("BrokenBarrierError"), self._break(one, call.number)

    def _may_break(self, call: Call) -> bool:
        """Whether this wait may have broken the barrier itself: it has a timeout, or its outcome is unknown."""
        if call.operation != "wait":
            return False
        return call.outcome is Outcome.UNKNOWN or call.argument(0, None) is not None or self.timeout is not None

    def _is_full(self, state: Round) -> bool:
        return len(state.arrived) == self.parties

    def _resolved(self, state: Round) -> Iterator[Round]:
        """The states after a full barrier's action: it succeeds, or may fail if a waiter's success is not known."""
        if not self._is_full(state):
            yield state
            return
        yield self._let_through(state)
        if any(number not in self._certain for number, _ in state.arrived):
            yield self._break(state)

    def do_abort(self, state: Round, call: Call) -> Answers:
        for one in self._resolved(state):
            yield None, self._break(one)

    def do_reset(self, state: Round, call: Call) -> Answers:
        for one in self._resolved(state):
            yield None, self._break(one)._replace(broken=False)

    def do_n_waiting(self, state: Round, call: Call) -> Answers:
        yield len(state.arrived), state
        if self._is_full(state):
            for one in self._resolved(state):
                yield len(one.arrived), one

    def do_broken(self, state: Round, call: Call) -> Answers:
        for one in self._resolved(state):
            yield one.broken, one

    def do_parties(self, state: Round, call: Call) -> Answers:
        yield self.parties, state

    def ended(self, state: Round, session: str) -> Iterator[Round]:
        """A waiter of that session breaks the barrier. Waits that were already released do not matter."""
        waits = any(waiting == session for _, waiting in state.arrived)
        if not waits:
            yield state
        elif self._is_full(state):
            yield from self._resolved(state)
        else:
            yield self._break(state)

    def _let_through(self, state: Round) -> Round:
        """Releases all waiters with their indices. Those with an unknown outcome need none."""
        indices = [(number, index) for index, (number, _) in enumerate(state.arrived)]
        going = frozenset([one for one in indices if one[0] in self._awaited])
        return state._replace(arrived=(), going=state.going | going)

    def _break(self, state: Round, but: int = 0) -> Round:
        """Breaks the barrier: all waiters will raise BrokenBarrierError, except the call `but`, which has raised."""
        failing = [number for number, _ in state.arrived if number != but and number in self._awaited]
        return state._replace(arrived=(), failed=state.failed | frozenset(failing), broken=True)

    def estimates(self, calls: Calls) -> Estimates:
        """The n-th waits with each index usually share a round; a failed wait arrived before what broke the barrier."""
        rounds: defaultdict[int, list[Call]] = defaultdict(list)
        ends: list[float] = []
        counts: Counter[int] = Counter()
        by_end = sorted((call for call in calls if call.returned is not None), key=lambda call: call.end)
        for call in by_end:
            if call.operation == "wait" and call.outcome is Outcome.RETURNED:
                counts[call.value] += 1
                rounds[counts[call.value]].append(call)
            elif call.operation in {"abort", "reset"} or self._may_break(call):
                ends.append(call.end)
        estimates: Estimates = {}
        for together in rounds.values():
            first = min(call.end for call in together)
            estimates |= {call.number: (first, int(call.value)) for call in together}
        for call in by_end:
            if call.outcome is Outcome.RAISED:
                broke = bisect_right(ends, call.called)
                end = ends[broke] if broke < len(ends) else call.end
                estimates[call.number] = (min(end, call.end), -1)
        return estimates

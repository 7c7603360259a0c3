# SPDX-License-Identifier: Apache-2.0
"""Models Event and Barrier.

A history records these operations:

- Event: set(), clear(), is_set() and wait(timeout).
- Barrier: wait(timeout), abort(), reset(), n_waiting(), broken() and parties().
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from dthreading.testing.history.models.model import (
    Answers,
    Calls,
    Estimate,
    Estimates,
    Model,
    Part,
    has_timeout,
)
from dthreading.testing.history.recorded import Call, Error, Outcome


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
        elif has_timeout(call):
            yield False, state


type _Waiter = tuple[int, str]
"""The number of a call to `wait`, and its session."""

type _Released = tuple[int, int]
"""The number of a call to `wait`, and the index that it will return."""


class BarrierState(NamedTuple):
    """A barrier's state."""

    arrived: tuple[_Waiter, ...]
    """The waiters, in order of arrival."""
    released: frozenset[_Released]
    """The waits that were released and have not returned."""
    failed: frozenset[int]
    """The waits that will raise BrokenBarrierError."""
    broken: bool

    def is_waiting(self, call: Call) -> bool:
        return any(number == call.number for number, _ in self.arrived)


class Barrier(Model):
    """`threading.Barrier(parties, has_action, timeout)`. Waits get the indices 0 to parties - 1 in order of arrival.

    While the action may be running the barrier is full, and any wait, abort or reset waits for its end. A wait that
    raised anything but BrokenBarrierError is the one that ran the action.
    """

    # Set by `prepare`:
    _succeeded: frozenset[int]
    """The numbers of the calls that returned without an error."""
    _must_depart: frozenset[int]
    """The numbers of the calls whose callers have received an answer, or still wait for one."""

    def __init__(self, parties: int, has_action: bool = False, timeout: float | None = None, *_: object) -> None:
        super().__init__()
        self.parties = int(parties)
        self.has_action = has_action
        self.timeout = timeout

    def initial(self) -> BarrierState:
        return BarrierState(arrived=(), released=frozenset(), failed=frozenset(), broken=False)

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._succeeded = frozenset(call.number for call in calls if call.outcome is Outcome.RETURNED)
        self._must_depart = frozenset(call.number for call in calls if call.outcome is not Outcome.UNKNOWN)

    def parts(self, call: Call) -> tuple[Part, ...]:
        if call.operation == "wait":
            return ("arrive", "depart")
        return super().parts(call)

    def do_arrive(self, state: BarrierState, call: Call) -> Answers:
        """The first part of a wait: it joins the waiters, or is bound to fail if the barrier is broken.

        A wait that returned an index can arrive only when exactly that many others are waiting.
        """
        seen = call.value  # whatever the caller saw: only `do_depart` checks it
        if call.outcome is Outcome.RAISED:
            seen = Error(call.value)
        has_returned = call.outcome is Outcome.RETURNED
        for resolved in self._after_action(state):
            if resolved.broken:
                if not has_returned:
                    yield seen, resolved._replace(failed=resolved.failed | {call.number})
            elif not has_returned or call.value == len(resolved.arrived):
                yield seen, self._join(resolved, call)

    def _join(self, state: BarrierState, call: Call) -> BarrierState:
        """Adds a waiter. The last one releases all at once, unless it has an action to run."""
        joined = state._replace(arrived=(*state.arrived, (call.number, call.session)))
        if self._is_full(joined) and not self.has_action:
            return self._release_all(joined)
        return joined

    def do_depart(self, state: BarrierState, call: Call) -> Answers:
        """The second part of a wait: it returns its index, finds the barrier broken, or breaks the barrier itself."""
        if call.outcome is Outcome.RAISED and call.value != "BrokenBarrierError":  # the action raised
            if self._is_full(state) and state.is_waiting(call):
                yield Error(call.value), self._break(state, call.number)
            return
        for resolved in self._after_action(state):
            for number, index in resolved.released:
                if number == call.number:
                    yield index, resolved._replace(released=resolved.released - {(number, index)})
            if call.number in resolved.failed:
                yield Error("BrokenBarrierError"), resolved._replace(failed=resolved.failed - {call.number})
            elif self._may_break(call) and resolved.is_waiting(call):
                yield Error("BrokenBarrierError"), self._break(resolved, call.number)

    def _may_break(self, call: Call) -> bool:
        """Whether this wait may have broken the barrier itself: it has a timeout, or its outcome is unknown."""
        if call.operation != "wait":
            return False
        return call.outcome is Outcome.UNKNOWN or has_timeout(call) or self.timeout is not None

    def _is_full(self, state: BarrierState) -> bool:
        return len(state.arrived) == self.parties

    def _after_action(self, state: BarrierState) -> Iterator[BarrierState]:
        """Yields the possible states once the action of a full barrier has ended; `state` if it is not full.

        The action may have failed, unless all waiters are known to have succeeded.
        """
        if not self._is_full(state):
            yield state
            return
        yield self._release_all(state)
        if any(number not in self._succeeded for number, _ in state.arrived):
            yield self._break(state)

    def do_abort(self, state: BarrierState, call: Call) -> Answers:
        for resolved in self._after_action(state):
            yield None, self._break(resolved)

    def do_reset(self, state: BarrierState, call: Call) -> Answers:
        for resolved in self._after_action(state):
            yield None, self._break(resolved)._replace(broken=False)

    def do_n_waiting(self, state: BarrierState, call: Call) -> Answers:
        yield len(state.arrived), state
        if self._is_full(state):
            for resolved in self._after_action(state):
                yield len(resolved.arrived), resolved

    def do_broken(self, state: BarrierState, call: Call) -> Answers:
        for resolved in self._after_action(state):
            yield resolved.broken, resolved

    def do_parties(self, state: BarrierState, call: Call) -> Answers:
        yield self.parties, state

    def ended(self, state: BarrierState, session: str) -> Iterator[BarrierState]:
        """A waiter of that session breaks the barrier. Waits that were already released do not matter."""
        has_waiter = any(waiter_session == session for _, waiter_session in state.arrived)
        if not has_waiter:
            yield state
        elif self._is_full(state):
            yield from self._after_action(state)
        else:
            yield self._break(state)

    def _release_all(self, state: BarrierState) -> BarrierState:
        """Releases all waiters with their indices. Waits with an unknown outcome are dropped: they need not depart."""
        released = {(number, index) for index, (number, _) in enumerate(state.arrived) if number in self._must_depart}
        return state._replace(arrived=(), released=state.released | released)

    def _break(self, state: BarrierState, breaker: int | None = None) -> BarrierState:
        """Breaks the barrier, so that its waiters will raise BrokenBarrierError.

        `breaker` is the number of the wait that breaks it, if any. That wait raises in this very step.
        """
        failing = [number for number, _ in state.arrived if number != breaker and number in self._must_depart]
        return state._replace(arrived=(), failed=state.failed | frozenset(failing), broken=True)

    def estimates(self, calls: Calls) -> Estimates:
        """Guesses when the waits arrived."""
        by_end = sorted((call for call in calls if call.returned is not None), key=lambda call: call.end)
        return _estimate_rounds(by_end) | self._estimate_failures(by_end)

    def _estimate_failures(self, by_end: Calls) -> Estimates:
        """Guesses that a wait which raised has arrived before the end of the next call that may have broken the
        barrier.
        """
        breaks = [call.end for call in by_end if self._is_possible_breaker(call)]
        estimates: Estimates = {}
        for call in by_end:
            if call.outcome is Outcome.RAISED:
                next_break = bisect_right(breaks, call.called)
                end = call.end
                if next_break < len(breaks):
                    end = min(end, breaks[next_break])
                estimates[call.number] = Estimate(end, rank=-1)  # before every index
        return estimates

    def _is_possible_breaker(self, call: Call) -> bool:
        """Whether the call is an abort, a reset, or a failed wait that may have broken the barrier itself."""
        if call.operation in {"abort", "reset"}:
            return True
        return self._may_break(call) and call.outcome is not Outcome.RETURNED


def _estimate_rounds(by_end: Calls) -> Estimates:
    """Guesses that the n-th waits to return each index formed one round, and so arrived before any of them returned."""
    rounds: defaultdict[int, list[Call]] = defaultdict(list)
    counts: Counter[int] = Counter()  # how many waits have returned each index
    for call in by_end:
        if call.operation == "wait" and call.outcome is Outcome.RETURNED:
            counts[call.value] += 1
            rounds[counts[call.value]].append(call)
    estimates: Estimates = {}
    for together in rounds.values():
        first = min(call.end for call in together)
        estimates |= {call.number: Estimate(first, rank=int(call.value)) for call in together}
    return estimates

# SPDX-License-Identifier: Apache-2.0
"""Models Semaphore and BoundedSemaphore.

A history records the operations acquire(blocking, timeout), release(n), resize(n) and value().

A semaphore is used as a *counter* once a session has released more than it has acquired. Its permits are then signals
between programs, and do not return when a session ends.
"""

import copy
from collections.abc import Iterable
from typing import NamedTuple

from dthreading.testing.history.models.model import (
    Answers,
    Calls,
    Model,
    may_fail,
)
from dthreading.testing.history.recorded import NAMED, PRIVATE, Call, Error, Outcome


class Permits(NamedTuple):
    """A semaphore's state."""

    free: int
    """Negative if `resize` has lowered the limit below the number of permits that are taken."""
    taken: tuple[tuple[str, int], ...]
    """Sorted pairs of a session and its acquires minus its releases. They are recorded only if some session will end.

    For a counter, this has only the permits that pass on when their session ends.
    """
    is_counter: bool
    """Whether a session has released more than it acquired, so that permits no longer return when sessions end."""
    added: int = 0
    """By how much `resize` has changed the limit."""


class Semaphore(Model):
    """`threading.Semaphore(value)`. A session's permits return at its end, unless it is used as a counter.

    A history shows neither whose child a process is, nor whether it has exited normally, nor whether an unwatched
    program has made the semaphore a counter. So the rules for NAMED and PRIVATE semaphores allow either outcome.
    """

    _has_rare_steps = False
    """Whether the group may forget the semaphore between any two calls, and not only at the end of a session."""

    def __init__(self, value: int = 1, *others: object) -> None:
        super().__init__()
        self.value = value
        self._is_named = NAMED in others
        self._is_private = PRIVATE in others

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        if self._is_named and any(call.operation == "release" and call.outcome is Outcome.RAISED for call in calls):
            self.record_all_holders()

    def with_rare_steps(self) -> Semaphore | None:
        if self._has_rare_steps or not self.ending:  # if no session ends, it makes no difference
            return None
        lenient = copy.copy(self)
        lenient._has_rare_steps = True  # noqa: SLF001 - an instance of this class
        return lenient

    def initial(self) -> Permits:
        return Permits(free=self.value, taken=(), is_counter=False)

    def do_acquire(self, state: Permits, call: Call) -> Answers:
        if state.free > 0:
            for found in self._states_before_call(state):
                yield True, self._count_taken(found._replace(free=found.free - 1), call.session, 1)
            if state.is_counter and not call.is_settled and call.session in self.ending:
                # A signal that its caller never received may pass on when the session ends.
                taken = dict(state.taken)
                taken[call.session] = taken.get(call.session, 0) + 1
                yield True, state._replace(free=state.free - 1, taken=tuple(sorted(taken.items())))
        elif may_fail(call):
            yield False, state

    def do_release(self, state: Permits, call: Call) -> Answers:
        n = call.argument(0, default=1)
        if self._is_invalid_release(state, n):
            yield Error("ValueError"), state
            return
        holders = [session for session, permits in state.taken if permits >= n]
        for session in self.releasable_sessions(call, holders):
            yield None, self._count_taken(state._replace(free=state.free + n), session, -n)
        if self._is_named and dict(state.taken).get(call.session, 0) < n:
            if not state.is_counter or self._has_rare_steps:
                yield Error("ValueError"), state
            for parent in holders:
                yield None, self._count_taken(state._replace(free=state.free + n), parent, -n)

    def do_value(self, state: Permits, call: Call) -> Answers:
        yield max(0, state.free), state

    def do_resize(self, state: Permits, call: Call) -> Answers:
        limit = call.argument(0, default=0)
        added = limit - self.value
        for found in self._states_before_call(state):
            yield None, found._replace(free=found.free + added - found.added, added=added)

    def _states_before_call(self, state: Permits) -> Iterable[Permits]:
        """Yields the states in which the next caller may find the semaphore.

        The group may have forgotten it when its last proxy went, which a history does not show.
        """
        yield state
        if self._has_rare_steps:
            yield from self._forgotten(state)

    def _forgotten(self, state: Permits) -> Iterable[Permits]:
        """Yields the initial state if the group may have forgotten the counter, as it does when one is unused at its
        start value.
        """
        has_initial_value = state.free == self.value and not state.added
        if state.is_counter and has_initial_value:
            yield self.initial()

    def _is_invalid_release(self, state: Permits, n: int) -> bool:
        """Whether `release(n)` raises ValueError. Only in `BoundedSemaphore` does that depend on `state`."""
        return n < 1

    def _count_taken(self, state: Permits, session: str, n: int) -> Permits:
        """Adds `n`, which is negative for a release, to the permits that the session holds."""
        if state.is_counter or not self.ending:
            return state
        taken = dict(state.taken)
        held = taken.pop(session, 0) + n
        if held < 0:
            return state._replace(taken=(), is_counter=True)
        if held:
            taken[session] = held
        return state._replace(taken=tuple(sorted(taken.items())))

    def ended(self, state: Permits, session: str) -> Iterable[Permits]:
        taken = dict(state.taken)
        returning = taken.pop(session, 0)
        yield state._replace(free=state.free + returning, taken=tuple(sorted(taken.items())))
        if self._is_private and returning:
            yield state._replace(taken=tuple(sorted(taken.items())))
        yield from self._forgotten(state)

    def undone(self, state: Permits, call: Call) -> Iterable[Permits]:
        """Gives back the permit of an abandoned acquire, unless that would exceed the bound."""
        if self._is_invalid_release(state, 1):
            return (state,)
        return (self._count_taken(state._replace(free=state.free + 1), call.session, -1),)


class BoundedSemaphore(Semaphore):
    """`threading.BoundedSemaphore(value)`."""

    def _is_invalid_release(self, state: Permits, n: int) -> bool:
        return n < 1 or state.free + n > self.value + state.added

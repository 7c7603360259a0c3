# SPDX-License-Identifier: Apache-2.0
"""The base class of models: sequential specifications of one primitive, independent of its implementation.

A model's states are hashable values. Given a state and a call, it lists the answers that the call may have, each with
the next state. An empty list means that the call blocks: an `acquire` without a timeout has no answer while the lock is
held. A call that timed out needs a state in which it could not go on, at some moment while it lasted; the same is asked
of a non-blocking call.

A call that takes effect in several steps (a Condition's wait releases the lock, and acquires it again later) has as
many *parts*, which take effect in order.
"""

import math
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call, freeze

type State = Any
"""A hashable value, whose type each model chooses."""

type Part = Hashable
"""Identifies one part of a call. It is a name, unless the model overrides `answers` to handle other values."""

type Answers = Iterable[tuple[object, State]]
"""The possible results of a call, as pairs of an answer and the next state."""
type Calls = Sequence[Call]


class Estimate(NamedTuple):
    """A guess of when a call took effect."""

    before: float
    """The position before which the call probably took effect."""
    rank: float
    """Orders the calls that have the same position."""


type Estimates = dict[int, Estimate]
"""Estimates by the number of the call."""


class Model:
    """The model of one object.

    For each operation or part NAME, a subclass defines `do_NAME(state, call)`, which returns its `Answers`. The
    constructor receives the declared arguments of the object, and by default ignores them.
    """

    def __init__(self, *_: object) -> None:
        self.ending: frozenset[str] = frozenset()
        """The sessions that end in this history. A state need not record what any other session holds."""
        self._process_of: dict[str, str] = {}

    def prepare(self, calls: Calls) -> None:
        """Called with the whole history of this object before the search."""
        self.ending = frozenset(call.session for call in calls if call.operation == SESSION_ENDED)
        self._process_of = {call.session: call.process for call in calls}

    def record_all_holders(self) -> None:
        """Makes states record what every session holds. That enlarges the search, so `prepare` does it only if
        necessary.
        """
        self.ending = frozenset(self._process_of)

    def releasable_sessions(self, call: Call, sessions: Iterable[str]) -> Iterator[str]:
        """Yields the sessions whose permits or tasks this call may release.

        The first is the call's own session. The others are those of `sessions` that belong to the same process, which
        may have opened a new session before the group has ended the former one.
        """
        yield call.session
        for session in sorted({*sessions} - {call.session}):
            if self._process_of.get(session) == call.process:
                yield session

    def initial(self) -> State:
        """Returns the state in which the history begins."""
        raise NotImplementedError

    def parts(self, call: Call) -> tuple[Part, ...]:
        """Returns the parts of the call, in order."""
        return (call.operation,)

    def answers(self, state: State, call: Call, part: Part) -> Answers:
        """Returns the possible results of one part of the call in `state`."""
        method: Callable[[State, Call], Answers] | None = getattr(self, f"do_{part}", None)
        if method is None:
            raise AssertionError(f"the model of a {type(self).__name__} knows no operation {call.operation!r}")
        return method(state, call)

    def steps(self, state: State, call: Call, part: Part) -> Iterator[State]:
        """Yields the possible states after that part of the call, given the answer that its caller saw."""
        if call.operation == SESSION_ENDED:
            yield from self.ended(state, call.session)
        elif call.operation == UNDO:
            yield from self.undone(state, call)
        else:
            for answer, following in self.answers(state, call, part):
                if call.allows(answer):
                    yield following
            for session in call.earlier_sessions or ():
                yield from self.steps(state, replace(call, session=session, earlier_sessions=None), part)

    def ended(self, state: State, session: str) -> Iterable[State]:
        """Returns the possible states after the session has ended, and its holds have passed on."""
        return (state,)

    def undone(self, state: State, call: Call) -> Iterable[State]:
        """Returns the possible states after the grant of an abandoned call has been given back."""
        return (state,)

    def equivalence_key(self, call: Call) -> Hashable | None:
        """Returns a key that an unsettled call shares with all calls of the same effect, or None if it is unique.

        The search tries calls with equal keys in one order only.
        """
        if call.operation in {SESSION_ENDED, UNDO} or len(self.parts(call)) > 1:
            return None
        # The caller matters only if its session ends.
        owner = call.session if call.session in self.ending else ""
        return (call.operation, call.outcome, owner, freeze(call.arguments))

    def with_rare_steps(self) -> Model | None:
        """Returns a model that also has the rare steps which this one leaves out to keep the search small.

        It is called after `prepare`, and returns None if this model leaves nothing out.
        """
        return None

    def estimates(self, calls: Calls) -> Estimates:
        """Guesses when some of the calls took effect. They only guide the search, and may be wrong."""
        return {}


def may_fail(call: Call, position: int = 0) -> bool:
    """Whether the call may give up. Its arguments `block` and `timeout` begin at `position`."""
    block = call.argument(position, default=True)
    timeout = call.argument(position + 1, default=None)
    return not block or timeout is not None


def has_timeout(wait: Call) -> bool:
    """Whether a call of `wait(timeout)` may time out."""
    timeout = wait.argument(0, default=None)
    return timeout is not None


def ranked(calls: Iterable[Call]) -> Estimates:
    """Returns estimates for calls that are believed to have taken effect in the given order.

    Each call then took effect before its own end, and before the ends of all calls that follow it.
    """
    estimates: Estimates = {}
    earliest_end = math.inf
    for rank, call in reversed(list(enumerate(calls))):
        earliest_end = min(earliest_end, call.end)
        if earliest_end != math.inf:
            estimates[call.number] = Estimate(earliest_end, rank)
    return estimates

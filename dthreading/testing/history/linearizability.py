# SPDX-License-Identifier: Apache-2.0
"""Checks the history of one object for linearizability and for fairness, and describes a violation.

A history is *linearizable* if each call can be given one moment between its beginning and its end, such that the model,
applied in that order, gives every answer that was seen. A call that did not return may take effect at any moment after
its beginning, or never.

For example, two threads call `acquire`, both get True, and nobody releases the lock. In either order the model makes
the second call wait, so the history is not linearizable. If a `release` overlaps the second call, the order "acquire,
release, acquire" explains all answers.

`search` looks for such an order with the algorithm of Wing and Gong, and with Lowe's improvements. Three things keep
the search small:

- It follows the ends of the calls, and lets a call take effect only as late as necessary ("just in time").
- It tries each *configuration* once: which end is next, which pending calls have taken effect, and the model's state.
- It takes each object by itself, since a history is linearizable if that of each object is (Herlihy and Wing).

These terms are used below:

- A *moment* is an atomic step that the search puts in order. Most calls have one, and a Condition's wait has more.
- A call is *settled* if it has returned or raised.
- An *end* is the point by which a moment of a settled call must have taken effect.
- The search has *passed* an end once that moment and those of all earlier ends have taken effect.

Moments refer to each other by their indexes. A set of moments is an integer with one bit for each index.

J. Wing, C. Gong: Testing and Verifying Concurrent Objects, 1993. G. Lowe: Testing for Linearizability, 2017.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum
from typing import Final

from dthreading.testing.history.models.model import Model, Part, State
from dthreading.testing.history.models.queues import delay_of, label_of_put
from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call, Declaration, Outcome, freeze

# --- Splitting calls into moments


@dataclass(frozen=True, slots=True)
class Moment:
    """One part of a call, which takes effect atomically."""

    call: Call
    part: Part
    index: int
    predecessor: int | None
    """The moment that must take effect before this one, if any."""
    session_end: int | None
    """The moment at which the call's session ends, after which this one cannot take effect; None if there is none."""
    equivalent: int | None
    """For an unsettled call, an earlier moment with the same effect. Only orders with that moment first are tried."""

    @property
    def is_inevitable(self) -> bool:
        """Whether the moment takes effect sooner or later, although no caller waits for it."""
        return self.call.operation in {SESSION_ENDED, UNDO}

    def has_lost_session(self, done: int) -> bool:
        """Whether the end of the call's session is in the bit set `done`."""
        return self.session_end is not None and bool(done >> self.session_end & 1)


def split_into_moments(model: Model, calls: Sequence[Call]) -> list[Moment]:
    """Returns the moments of all calls. The ends of sessions come first, so that the others can refer to them."""
    moments: list[Moment] = []
    # Indexes of moments: by the number of a call, by session, and by equivalence key. None is looked up but never
    # stored, so a call without an `after` or a key gets no such constraint.
    last_of_call: dict[int | None, int] = {}
    end_of_session: dict[str, int] = {}
    last_with_key: dict[object, int] = {}
    for call in sorted(calls, key=lambda call: (call.operation != SESSION_ENDED, call.called)):
        previous = last_of_call.get(call.after)
        key = None if call.is_settled else model.equivalence_key(call)
        for part in model.parts(call):
            index = len(moments)
            session_end = end_of_session.get(call.session)
            equivalent = last_with_key.get(key)
            moments.append(Moment(call, part, index, previous, session_end, equivalent))
            if key is not None:
                last_with_key[key] = index
            previous = index
        last_part = len(moments) - 1
        if call.operation == SESSION_ENDED:
            end_of_session[call.session] = last_part
        last_of_call[call.number] = last_part
    return moments


def unsettled_by_session_end(moments: Sequence[Moment]) -> dict[int, int]:
    """Maps the end of each session to the bit set of its unsettled moments, which cannot take effect any later."""
    unsettled: dict[int, int] = {}
    for moment in moments:
        if moment.session_end is not None and not moment.call.is_settled:
            unsettled[moment.session_end] = unsettled.get(moment.session_end, 0) | (1 << moment.index)
    return unsettled


# --- The search

CONFIGURATIONS_MAX: Final = 200_000
"""How many configurations are tried before the search gives up: some seconds of one core."""

TRIES_PER_CONFIGURATION_MAX: Final = 50
"""Bounds the steps that lead to configurations that were already visited, which CONFIGURATIONS_MAX does not count.
A model can have very many paths to a few states, for example when any of twenty items may return at a session's end.
"""

STATES_SHOWN_MAX: Final = 4
"""How many of the possible states are kept for the report."""


class Verdict(Enum):
    """The result of a search. UNDECIDED means that the search reached its limit."""

    LINEARIZABLE = "linearizable"
    VIOLATION = "not linearizable"
    UNDECIDED = "undecided"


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


type Configuration = tuple[int, int, State]
"""A node of the search: (passed, done, state). It is a plain tuple because the inner loop creates one at each step.

`passed` counts the ends that are passed, `done` is a bit set of the other moments that have taken effect, and `state`
is the state of the model.
"""


class _LimitReached(Exception):
    """The search has used up its configurations or its tries."""


@dataclass(slots=True)
class _Furthest:
    """The furthest point that a search has reached, for the report of a violation."""

    passed: int = 0
    """The most ends that any configuration has passed."""
    states: list[State] = field(default_factory=list)
    """Some of the states of those configurations."""

    def update(self, configuration: Configuration) -> None:
        passed, _, state = configuration
        if passed > self.passed:
            self.passed = passed
            self.states = [state]
        elif passed == self.passed and len(self.states) < STATES_SHOWN_MAX and state not in self.states:
            self.states.append(state)


class _Search:
    """The search of one history.

    Moments are identified by their indexes in `moments`. A set of moments is an integer with one bit for each, so
    `done >> index & 1` tests whether a moment is in the set `done`. Of the attributes, only `seen` ever changes.

    With `ends_idle`, an order counts only if no moment is left that has to take effect, and no call that could go on.
    """

    def __init__(self, model: Model, calls: Sequence[Call], configurations_max: int, *, ends_idle: bool) -> None:
        self.model = model
        self.configurations_max = configurations_max
        self.ends_idle = ends_idle
        model.prepare(calls)
        self.moments = split_into_moments(model, calls)
        self.unsettled_by_session_end = unsettled_by_session_end(self.moments)
        self.seen: set[Configuration] = set()
        settled = [moment for moment in self.moments if moment.call.is_settled]
        self.ends = [moment.index for moment in sorted(settled, key=lambda moment: moment.call.end)]
        """The moments of the settled calls, in the order in which those calls ended."""
        self.ranks = {index: rank for rank, index in enumerate(self.ends)}
        """The place of each of those moments in `ends`."""
        self.candidates = self._list_candidates()

    def run(self) -> Finding:
        """Searches for an order. Call it only once."""
        try:
            return self._find_order()
        except _LimitReached:
            return Finding(Verdict.UNDECIDED, len(self.seen))

    def _find_order(self) -> Finding:
        furthest = _Furthest()
        forgotten: tuple[Call, ...] = ()  # the lost wake-ups of the latest order that explains all answers
        for configuration, path in self._explore():
            if self._is_complete(configuration):
                if self.ends_idle:
                    forgotten = self._lost_wake_ups(configuration)
                if not forgotten:
                    return Finding(Verdict.LINEARIZABLE, len(self.seen), order=[moment.call for moment in path])
            furthest.update(configuration)
        if furthest.passed == len(self.ends):
            return Finding(Verdict.VIOLATION, len(self.seen), forgotten=forgotten, states=furthest.states)
        culprit = self.moments[self.ends[furthest.passed]].call
        return Finding(Verdict.VIOLATION, len(self.seen), culprit, states=furthest.states)

    def _explore(self) -> Iterator[tuple[Configuration, list[Moment]]]:
        """Yields each configuration once, with the moments that lead to it. That list is reused.

        It goes depth first, since a correct history is usually confirmed on the first path.
        """
        start: Configuration = (0, 0, self.model.initial())
        self.seen.add(start)
        path: list[Moment] = []
        yield start, path
        stack = [self._successors(start)]  # for the start and each moment of `path`, the steps that are yet to be tried
        tries = 0
        while stack:
            step = next(stack[-1], None)
            tries += 1
            if step is None:
                stack.pop()
                if path:
                    path.pop()
                continue
            configuration, moment = step
            if tries >= TRIES_PER_CONFIGURATION_MAX * self.configurations_max:
                raise _LimitReached
            if configuration in self.seen:
                continue
            if len(self.seen) >= self.configurations_max:
                raise _LimitReached
            self.seen.add(configuration)
            stack.append(self._successors(configuration))
            path.append(moment)
            yield configuration, path

    def _list_candidates(self) -> list[list[Moment]]:
        """Returns, for each end, the moments that may take effect before it, with the most likely first.

        One more list follows, with the moments that remain when all ends are passed.
        """
        estimates = self.model.estimates([moment.call for moment in self.moments if moment.predecessor is None])

        def expected_position(moment: Moment) -> tuple[float, float, int]:
            """The sort key: the model's estimate, or else the end of the call. Other unsettled calls come last."""
            call = moment.call
            if moment.predecessor is None and call.number in estimates:
                position, rank = estimates[call.number]
                return position, rank, moment.index
            if call.is_settled:
                return call.end, math.inf, moment.index
            return math.inf, math.inf, moment.index

        to_begin = deque(sorted(self.moments, key=lambda moment: moment.call.called))
        pending: dict[int, Moment] = {}
        lists = []
        for index in self.ends:
            end = self.moments[index].call.end
            while to_begin and to_begin[0].call.called < end:
                moment = to_begin.popleft()
                pending[moment.index] = moment
            lists.append(sorted(pending.values(), key=expected_position))
            del pending[index]
        return [*lists, sorted([*pending.values(), *to_begin], key=expected_position)]

    def _successors(self, configuration: Configuration) -> Iterator[tuple[Configuration, Moment]]:
        """Yields each configuration that is one moment later, with that moment."""
        passed, done, state = configuration
        ending = None  # the moment that ends next
        if passed < len(self.ends):
            ending = self.ends[passed]
        for moment in self.candidates[passed]:
            if not self._is_enabled(moment, passed, done):
                continue
            # After a session's end only the state shows which of its unsettled calls took effect. So all are marked as
            # done, which merges configurations that differ in nothing else.
            newly_done = 1 << moment.index | self.unsettled_by_session_end.get(moment.index, 0)
            for next_state in self.model.steps(state, moment.call, moment.part):
                if moment.index == ending:
                    yield self._pass_ends(passed + 1, done, next_state), moment
                elif next_state != state or moment.call.is_settled or moment.is_inevitable:
                    # An unsettled call that changes nothing is skipped: it need not take effect at all.
                    yield (passed, done | newly_done, next_state), moment

    def _is_enabled(self, moment: Moment, passed: int, done: int) -> bool:
        """Whether the moment may take effect next, by its constraints `session_end`, `equivalent` and `predecessor`."""
        if done >> moment.index & 1:
            return False
        if moment.has_lost_session(done):
            return False
        if moment.equivalent is not None and not done >> moment.equivalent & 1:
            return False
        if moment.predecessor is None or done >> moment.predecessor & 1:
            return True
        # The predecessor leaves `done` once its end is passed. An unsettled one has no rank, and is never passed.
        rank = self.ranks.get(moment.predecessor)
        return rank is not None and rank < passed

    def _pass_ends(self, passed: int, done: int, state: State) -> Configuration:
        """Skips the ends whose moments have taken effect, and clears their bits: `passed` implies them."""
        while passed < len(self.ends) and done >> self.ends[passed] & 1:
            done &= ~(1 << self.ends[passed])
            passed += 1
        return passed, done, state

    def _is_complete(self, configuration: Configuration) -> bool:
        """Whether all answers are explained. With `ends_idle`, the inevitable moments must have taken effect too."""
        passed, done, _ = configuration
        if passed < len(self.ends):
            return False
        if not self.ends_idle:
            return True
        return not any(
            moment.is_inevitable and self._is_enabled(moment, passed, done) for moment in self.candidates[passed]
        )

    def _lost_wake_ups(self, configuration: Configuration) -> tuple[Call, ...]:
        """Returns the calls that have not returned, although they could go on or have taken effect."""
        passed, _, _ = configuration
        calls = [moment.call for moment in self.candidates[passed] if self._is_forgotten(moment, configuration)]
        return tuple({call.number: call for call in calls}.values())  # a call may have several moments

    def _is_forgotten(self, moment: Moment, configuration: Configuration) -> bool:
        """Whether a caller still waits, although this moment has completed its call or could take effect."""
        passed, done, state = configuration
        has_waiting_caller = moment.call.outcome is Outcome.OPEN and moment.call.operation != SESSION_ENDED
        if not has_waiting_caller or moment.has_lost_session(done):
            return False
        if done >> moment.index & 1:
            return self._is_last_part(moment)
        steps = self.model.steps(state, moment.call, moment.part)
        return self._is_enabled(moment, passed, done) and any(True for _ in steps)

    def _is_last_part(self, moment: Moment) -> bool:
        following = moment.index + 1
        return following == len(self.moments) or self.moments[following].call is not moment.call


def search(model: Model, calls: Sequence[Call], *, most: int = CONFIGURATIONS_MAX, settled: bool = False) -> Finding:
    """Looks for an order of `calls` that `model` explains.

    If there is none, and the model has left out rare steps, a second search includes them.

    Args:
        model: the model of the object that was called. Used for this search only.
        calls: in any order.
        most: how many configurations each search tries before giving up.
        settled: the program is idle at the end of the history. So a call that has not returned must be unable to go
            on, or a wake-up was lost.

    """
    finding = _Search(model, calls, most, ends_idle=settled).run()
    if finding.verdict is not Verdict.VIOLATION:
        return finding
    lenient = model.with_rare_steps()
    finding = _shorten(model, calls, finding, most)
    if lenient is None:
        return finding
    lenient_finding = search(lenient, calls, most=most, settled=settled)
    if lenient_finding.verdict is Verdict.LINEARIZABLE:
        return lenient_finding
    # The lenient model needs more configurations, so its search may give up or blame too late a call. The first finding
    # therefore stands, unless the rare steps are known to explain its culprit.
    if finding.culprit is not None and _explains(lenient, calls, finding.culprit, most):
        return lenient_finding
    return finding


def _explains(model: Model, calls: Sequence[Call], culprit: Call, configurations_max: int) -> bool:
    """Whether the search finds an order for the prefix of the history that ends when `culprit` returns."""
    assert culprit.returned is not None
    prefix = beginning(calls, culprit.returned)
    return _Search(model, prefix, configurations_max, ends_idle=False).run().verdict is Verdict.LINEARIZABLE


def _shorten(model: Model, calls: Sequence[Call], finding: Finding, configurations_max: int) -> Finding:
    """Returns the finding for the shortest prefix of the history that is not linearizable.

    The search of the whole history knew the later answers of pending calls, and may have blamed too early a call
    because of them. If a prefix is not linearizable, no longer prefix is, so bisection finds the shortest.
    """
    if finding.culprit is None:
        return finding  # a lost wake-up shows only at the end of the whole history
    ends = sorted(call.returned for call in calls if call.is_settled and call.returned is not None)

    def judge(end: int) -> Finding:
        return _Search(model, beginning(calls, end), configurations_max, ends_idle=False).run()

    def is_violation(end: int) -> bool:
        return judge(end).verdict is Verdict.VIOLATION

    # False sorts before True, so this finds the first violating end. `hi` makes it the last end if no other violates.
    first = bisect_left(ends, True, hi=len(ends) - 1, key=is_violation)
    shortest = judge(ends[first])
    if shortest.culprit is None:
        return finding  # the search of that prefix gave up
    culprit = next(call for call in calls if call.returned == ends[first])
    return replace(shortest, culprit=culprit, configurations=finding.configurations)


def beginning(calls: Sequence[Call], end: int) -> list[Call]:
    """Returns the prefix of the history up to the position `end`. Calls that returned later are open in it."""
    return [_as_of(call, end) for call in calls if call.called < end]


def _as_of(call: Call, position: int) -> Call:
    """Returns the call as it was known at `position`: still open if it returned later."""
    if call.returned is not None and call.returned > position:
        return replace(call, outcome=Outcome.OPEN, value=None, returned=None)
    return call


# --- Describing a violation

CALLS_SHOWN_MAX: Final = 40
"""Only the latest calls are shown: earlier ones seldom matter, and the message should fit on a page."""


def describe(name: str, declaration: Declaration, calls: Sequence[Call], finding: Finding) -> str:
    """Returns the message for a violation: the offending calls, the calls before them, and the possible states.

    `calls` are those of the object `name`. `finding` must be a violation, so it has a culprit or forgotten calls.
    """
    kind, arguments = declaration
    subject = f"{kind}({', '.join(map(repr, arguments))}) {name!r}"
    if finding.culprit is None:  # every answer is explained, but a wake-up was lost
        lines = [f"{subject}: in every order of the calls, a caller is left waiting who could go on:"]
        lines += [f"  ! {call}" for call in finding.forgotten]
        prefix = [call for call in calls if call not in finding.forgotten]
    else:
        lines = [f"{subject}: no order of its calls explains this one:", f"  ! {finding.culprit}"]
        prefix = [call for call in calls if call.called < finding.culprit.end and call is not finding.culprit]
    lines += ["The calls up to that point, with [beginning, end]; ~ marks those that may overlap it:"]
    if len(prefix) > CALLS_SHOWN_MAX:
        lines.append(f"    ({len(prefix) - CALLS_SHOWN_MAX} earlier calls)")
    for call in prefix[-CALLS_SHOWN_MAX:]:
        overlaps = finding.culprit is not None and call.end > finding.culprit.called
        mark = "~" if overlaps else " "
        lines.append(f"  {mark} {call}")
    lines += ["Before it the object may have been in state:", *(f"    {state}" for state in finding.states)]
    return "\n".join(lines)


# --- Fairness

WAITING_OPERATIONS = ("acquire", "put", "get")
"""The operations that have a wait queue each.

An Event serves all its waiters at once, and the order of a Condition's waiters is checked by its model.
"""

FIFO_KINDS = frozenset({"Queue", "SimpleQueue"})


def check_fairness(name: str, kind: str, calls: Sequence[Call]) -> None:
    """Raises AssertionError if a waiter of the object `name` was overtaken by a call that began while it was waiting.

    `calls` are the calls to the object, and the ends of the sessions that made them. Each of these facts proves that
    the later call went first:

    1. The later call succeeded while the earlier call was waiting, and the earlier call never succeeded.
    2. Both calls were granted a lock, and the later call has the smaller fence.
    3. Both calls took an item from a queue that keeps the order of its puts, and the later call has the older item.
    """
    puts = {}
    if kind in FIFO_KINDS and not any(map(_may_return_items, calls)):
        puts = _puts_by_item(calls)
    for operation in WAITING_OPERATIONS:
        competing = [call for call in calls if call.operation == operation and not _may_need_no_room(call)]
        for earlier, later in _began_while_waiting(competing):
            evidence = _evidence_of_overtaking(earlier, later, puts)
            if evidence is not None:
                raise AssertionError(
                    f"{name}: {evidence}:\n    {earlier} (waiting since {earlier.parked})\n    {later}"
                )


def _began_while_waiting(calls: Sequence[Call]) -> Iterator[tuple[Call, Call]]:
    """Yields each pair of a parked call and a call that began while it was waiting."""
    in_order = sorted(calls, key=lambda call: call.called)
    for earlier in calls:
        if earlier.parked is None:
            continue
        for later in in_order:
            if later.called > earlier.end:
                break
            if later.called >= earlier.parked:
                yield earlier, later


def _may_need_no_room(call: Call) -> bool:
    """Whether the call is a put with an id. As a duplicate or a replacement, it does not wait behind other puts."""
    label = label_of_put(call)
    return label is not None and bool(label.id)


def _may_return_items(call: Call) -> bool:
    """Whether the call may send taken items back to the queue, which newer items may have left meanwhile."""
    if call.operation == "end_tasks":
        _number, is_done = call.arguments
        return not is_done
    return call.operation in {SESSION_ENDED, UNDO, "postpone_tasks"}


def _puts_by_item(calls: Sequence[Call]) -> dict[object, Call]:
    """Returns the put of each item, or nothing if a repeated, delayed or labelled item leaves the order open."""
    puts = [call for call in calls if call.operation == "put"]
    by_item = {
        freeze(put.argument(0, default=None)): put for put in puts if not delay_of(put) and not label_of_put(put)
    }
    if len(by_item) != len(puts):
        return {}
    return by_item


def _was_served(call: Call) -> bool:
    """Whether the call succeeded. An acquire fails by returning False, and a put or a get by raising."""
    if call.operation == "acquire" and call.value is False:
        return False
    return call.outcome is Outcome.RETURNED


def _evidence_of_overtaking(earlier: Call, later: Call, puts: dict[object, Call]) -> str | None:
    """Returns the evidence that `later` was served before `earlier`, or None if there is none.

    `puts` has the put of each item. It is empty unless items are known to leave in the order of their puts.
    """
    if not _was_served(later):
        return None
    if earlier.outcome is Outcome.UNKNOWN:
        return None  # it is not known when it stopped waiting
    if not _was_served(earlier):
        if earlier.end < later.end:
            return None  # it may have given up in time
        return "a later call was served while an earlier call was still waiting"
    if earlier.fence is not None and later.fence is not None and later.fence < earlier.fence:
        return "a later acquire has a smaller fence than an acquire that was already waiting"
    if earlier.operation == "get":
        put_for_later = puts.get(freeze(later.value))
        put_for_earlier = puts.get(freeze(earlier.value))
        if put_for_later is None or put_for_earlier is None:
            return None
        if put_for_later.end < put_for_earlier.called:
            return "a later get received an older item than a get that was already waiting"
    return None

# SPDX-License-Identifier: Apache-2.0
"""The models of Queue, LifoQueue, PriorityQueue and SimpleQueue, with shutdown as CPython 3.13 has it.

put(item, block, timeout), get(block, timeout), task_done(), join(), qsize(), empty(), full(), unfinished_tasks(),
is_shutdown(), maxsize(), set_maxsize(n), shutdown(immediate). Items are compared by `==`.

When a session ends, items that it had taken return to the head of the queue:

- always, the item of a get whose caller never received the answer;
- with redelivery, every item that was not reported done;
- without, possibly any item whose receipt the group need not know of. It learns of that with the next call on the same
  call slot, which only the client knows, and at the latest with a `task_done()` of the same thread.

Items that do not return are subtracted from the unfinished tasks, and waiting joins raise TasksLost.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import product
from typing import Any, ClassVar, NamedTuple

from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, may_fail, ranked
from dthreading.testing.history.models.ordering import order_of_items
from dthreading.testing.history.models.priority_order import priority
from dthreading.testing.history.recorded import UNDO, Call, Error, Outcome, freeze

__all__ = ["LifoQueue", "PriorityQueue", "Queue", "SimpleQueue"]


class TakenItem(NamedTuple):
    """An entry that is taken and not reported done. Kept only if its session will end or its get be abandoned."""

    session: str
    thread: str
    number: int
    entry: Any
    arrived: bool = False
    """The group certainly knows that the getter received it."""


class QueueState(NamedTuple):
    """A queue's state."""

    items: tuple[Any, ...]
    """The entries: what is kept of each item."""
    maxsize: int
    unfinished: int
    is_shutdown: bool
    discards: bool
    taken: tuple[TakenItem, ...]
    joiners: frozenset[int]
    """The waiting joins that will raise TasksLost; they move to `told` when tasks are lost."""
    told: frozenset[int]


class SimpleQueue(Model):
    """`queue.SimpleQueue`."""

    counts_tasks: ClassVar[bool] = False
    runs_are_alike: ClassVar[bool] = True
    """Whether returned items stay adjacent, so that only their number matters and not which ones they are."""

    def __init__(self, maxsize: int = 0, redeliver: bool = False, *_: Any) -> None:
        super().__init__()
        self.maxsize = maxsize
        self.redelivers = bool(redeliver)

    def initial(self) -> QueueState:
        return QueueState((), self.maxsize, 0, False, False, (), frozenset(), frozenset())

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._items = {call.number: freeze(call.argument(0, None)) for call in calls if call.operation == "put"}
        gets = [call for call in calls if call.operation == "get"]
        self._got = {call.number: freeze(call.value) for call in gets if call.outcome is Outcome.RETURNED}
        self._unanswered = frozenset(call.number for call in gets if not call.is_settled)
        self._given_up = frozenset(call.after for call in calls if call.operation == UNDO)
        # Items that several gets were given: all but the last of these came back.
        seen = Counter(self._got.values())
        self._received_again = frozenset(number for number, item in self._got.items() if seen[item] > 1)

    # --- in and out

    def do_put(self, state: QueueState, call: Call) -> Answers:
        if state.is_shutdown:
            yield Error("ShutDown"), state
        elif not is_full(state):
            unfinished = state.unfinished + self.counts_tasks
            yield None, self._push(state, call)._replace(unfinished=unfinished)
        elif may_fail(call, 1):
            yield Error("Full"), state

    def do_get(self, state: QueueState, call: Call) -> Answers:
        if state.items:
            entry, following = self._pop(state)
            if call.session in self.ending or call.number in self._given_up:
                taken = TakenItem(call.session, call.thread, call.number, entry)
                following = following._replace(taken=(*following.taken, taken))
            if call.number not in self._got:
                yield self._item(entry), following
            elif self._got[call.number] == self._item(entry):
                yield call.value, following
        elif state.is_shutdown:
            yield Error("ShutDown"), state
        elif may_fail(call):
            yield Error("Empty"), state

    def _push(self, state: QueueState, call: Call) -> QueueState:
        return state._replace(items=(*state.items, self._items[call.number]))

    def _pop(self, state: QueueState) -> tuple[Any, QueueState]:
        return state.items[0], state._replace(items=state.items[1:])

    def _push_back(self, state: QueueState, entries: list[Any]) -> QueueState:
        return state._replace(items=(*entries, *state.items))

    def _item(self, entry: Any) -> Any:
        """The item in an entry."""
        return entry

    # --- reads

    def do_qsize(self, state: QueueState, call: Call) -> Answers:
        yield len(state.items), state

    def do_empty(self, state: QueueState, call: Call) -> Answers:
        yield not state.items, state

    # --- sessions

    def ended(self, state: QueueState, session: str) -> Iterator[QueueState]:
        own = [taken for taken in state.taken if taken.session == session]
        rest = state._replace(taken=tuple([taken for taken in state.taken if taken.session != session]))
        for back in self._requeue_choices(own):
            yield self._give_back(rest, back, len(own) - len(back))

    def _requeue_choices(self, own: list[TakenItem]) -> Iterator[list[TakenItem]]:
        """Each possible set of returning items; first those with the items that another get received later.

        Items that no get received again are interchangeable: of each run of them only the number counts.
        """
        runs: list[list[list[TakenItem]]] = []
        for taken in own:
            if self.redelivers or taken.number in self._unanswered:
                runs.append([[taken]])
            elif taken.arrived:
                runs.append([[]])
            elif taken.number in self._received_again:
                runs.append([[taken], []])
            elif self.runs_are_alike and runs and len(runs[-1]) > 1 and not runs[-1][0]:
                runs[-1].append([*runs[-1][-1], taken])
            else:
                runs.append([[], [taken]])
        for choice in product(*runs):
            yield [taken for run in choice for taken in run]

    def _give_back(self, state: QueueState, back: list[TakenItem], lost: int) -> QueueState:
        # Another session may have reported some of them done: no more can be lost than are unfinished.
        in_progress = max(0, state.unfinished - len(state.items))
        if self.redelivers:
            back = back[max(0, len(back) - in_progress) :]
        if state.discards:
            state = state._replace(unfinished=max(0, state.unfinished - len(back)))
        else:
            state = self._push_back(state, [taken.entry for taken in back])
        lost = min(lost, max(0, in_progress - len(back)))
        if not lost:
            return state
        return state._replace(unfinished=state.unfinished - lost, joiners=frozenset(), told=state.told | state.joiners)

    def undone(self, state: QueueState, call: Call) -> Iterable[QueueState]:
        own = [taken for taken in state.taken if taken.number == call.after]
        rest = state._replace(taken=tuple([taken for taken in state.taken if taken not in own]))
        return (self._give_back(rest, own, 0),)

    def estimates(self, calls: Calls) -> Estimates:
        """First in, first out: the items' order can mostly be told from all puts and gets together."""
        puts, gets = order_of_items(calls, self._items, self._got)
        return ranked(puts) | ranked(gets)


class Queue(SimpleQueue):
    """`queue.Queue(maxsize, redeliver)`."""

    counts_tasks: ClassVar[bool] = True

    def do_task_done(self, state: QueueState, call: Call) -> Answers:
        if state.unfinished <= 0:
            yield Error("ValueError"), state
            return
        for session in self.releasable_sessions(call, [taken.session for taken in state.taken]):
            # A task_done() shows that the thread has received the items of its earlier gets.
            before = [
                taken._replace(arrived=True) if (taken.session, taken.thread) == (session, call.thread) else taken
                for taken in state.taken
            ]
            own = [taken for taken in before if taken.session == session]
            done = next((taken for taken in own if taken.thread == call.thread), own[0] if own else None)
            taken = tuple([other for other in before if other is not done])
            yield None, state._replace(unfinished=state.unfinished - 1, taken=taken)

    def parts(self, call: Call) -> tuple[str, ...]:
        lost = call.operation == "join" and call.outcome is Outcome.RAISED and call.value == "TasksLost"
        return ("begin_join", "fail_join") if lost else super().parts(call)

    def do_begin_join(self, state: QueueState, call: Call) -> Answers:
        if state.unfinished:
            yield Error("TasksLost"), state._replace(joiners=state.joiners | {call.number})

    def do_fail_join(self, state: QueueState, call: Call) -> Answers:
        if call.number in state.told:
            yield Error("TasksLost"), state

    def do_join(self, state: QueueState, call: Call) -> Answers:
        if not state.unfinished:
            yield None, state

    def do_full(self, state: QueueState, call: Call) -> Answers:
        yield is_full(state), state

    def do_unfinished_tasks(self, state: QueueState, call: Call) -> Answers:
        yield state.unfinished, state

    def do_maxsize(self, state: QueueState, call: Call) -> Answers:
        yield state.maxsize, state

    def do_set_maxsize(self, state: QueueState, call: Call) -> Answers:
        yield None, state._replace(maxsize=call.argument(0, 0))

    def do_is_shutdown(self, state: QueueState, call: Call) -> Answers:
        yield state.is_shutdown, state

    def do_shutdown(self, state: QueueState, call: Call) -> Answers:
        if not call.argument(0, False):
            yield None, state._replace(is_shutdown=True)
            return
        unfinished = max(0, state.unfinished - len(state.items))
        yield None, state._replace(items=(), is_shutdown=True, discards=True, unfinished=unfinished)


class LifoQueue(Queue):
    """`queue.LifoQueue(maxsize, redeliver)`. Returning items go on top."""

    def _pop(self, state: QueueState) -> tuple[Any, QueueState]:
        return state.items[-1], state._replace(items=state.items[:-1])

    def _push_back(self, state: QueueState, entries: list[Any]) -> QueueState:
        return state._replace(items=(*state.items, *reversed(entries)))

    def estimates(self, calls: Calls) -> Estimates:
        return {}


class PriorityQueue(Queue):
    """`queue.PriorityQueue(maxsize, redeliver)`: the smallest first; equal ones in order of arrival."""

    runs_are_alike: ClassVar[bool] = False

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._priorities: dict[int, Any] = {}
        self._without_priority: dict[int, str] = {}
        for call in calls:
            if call.operation == "put":
                try:
                    self._priorities[call.number] = priority(call.argument(0, None))
                except (TypeError, ValueError) as error:
                    self._without_priority[call.number] = type(error).__name__

    def do_put(self, state: QueueState, call: Call) -> Answers:
        wrong = self._without_priority.get(call.number)
        if wrong is not None:
            return ((Error(wrong), state),)
        try:
            return tuple(super().do_put(state, call))
        except TypeError:  # raised by the put of an incomparable item, never by a get
            return ((Error("TypeError"), state),)

    def _push(self, state: QueueState, call: Call) -> QueueState:
        key = self._priorities[call.number]
        # It goes behind equal entries; if it returns, it goes in front of later ones.
        equal = [entry for entry in (*state.items, *[taken.entry for taken in state.taken]) if entry[0] == key]
        turn = 1 + max([entry[1] for entry in equal], default=0)
        return _insert(state, (key, turn, self._items[call.number]))

    def _push_back(self, state: QueueState, entries: list[Any]) -> QueueState:
        for entry in reversed(entries):
            try:
                state = _insert(state, entry)
            except TypeError:  # incomparable with what was put meanwhile; it must not be lost, so it goes to the head
                state = state._replace(items=(entry, *state.items))
        return state

    def _item(self, entry: Any) -> Any:
        return entry[2]

    def estimates(self, calls: Calls) -> Estimates:
        return {}


def _insert(state: QueueState, entry: tuple[Any, int, Any]) -> QueueState:
    """Inserts the entry in order. Raises TypeError if it cannot be compared with the entries that it meets."""
    items = list(state.items)
    if items and items[-1] < entry:
        items.append(entry)
    else:
        insort(items, entry)
    return state._replace(items=tuple(items))


def is_full(state: QueueState) -> bool:
    return 0 < state.maxsize <= len(state.items)

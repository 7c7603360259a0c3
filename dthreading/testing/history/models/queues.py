# SPDX-License-Identifier: Apache-2.0
"""The models of Queue, LifoQueue, PriorityQueue and SimpleQueue, with shutdown as CPython 3.13 has it.

put(item, block, timeout), get(block, timeout), task_done(n), join(), qsize(), empty(), full(), unfinished_tasks(),
is_shutdown(), maxsize(), set_maxsize(n), shutdown(immediate). Items are compared by `==`.

put_many(items, block, timeout) is a series of puts, and answers (how many were put, the name of its error or None).
get_many(max_items, block, timeout) answers a list. A `with tasks()` block is tasks(max_items, block, timeout, number)
and end_tasks(number, is_done), where the number identifies it in its process.

When a session ends, items that it had taken return to the head of the queue:

- always, the item of a get whose caller never received the answer;
- always, the items of an open block;
- with redelivery, every item that was not reported done;
- without, possibly any item whose receipt the group need not know of. It learns of that with the next call on the same
  call slot, which only the client knows, and at the latest with a `task_done()` of the same thread.

Items that do not return are subtracted from the unfinished tasks, and waiting joins raise TasksLost. If none
is waiting, a later one may.

An item that has come back three times goes to the tail, and one that has used up `max_deliveries` leaves the queue. The
failure of a block certainly counts as a return. The end of a session may, if the group knew of the receipt.

The last argument of put and put_many may be a delay. A delayed item, or a retry, counts for `maxsize` and as a task,
and any get may receive it. That is too early only if the same process has started the delay, and by its real clock.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from itertools import chain, product
from typing import Any, ClassVar, Final, NamedTuple

from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, may_fail, ranked
from dthreading.testing.history.models.ordering import order_of_items
from dthreading.testing.history.models.priority_order import priority
from dthreading.testing.history.recorded import UNDO, Call, Error, Outcome, freeze

__all__ = ["LifoQueue", "PriorityQueue", "Queue", "SimpleQueue"]

RETURNS_TO_TAIL: Final = 3

CLOCK_RATE: Final = 0.98
"""A delay may seem so much shorter by the clock of another host than the group's."""

_BATCH_GETS: Final = frozenset({"get_many", "tasks"})


@dataclass(frozen=True, slots=True)
class Returned:
    """An item that has come back, with the bounds of how often the group has counted that."""

    item: Any
    least: int = 0
    most: int = 0


def _counted(item: Any) -> Returned:
    return item if type(item) is Returned else Returned(item)


class TakenItem(NamedTuple):
    """An entry that is taken and not reported done. Kept only if it may come back."""

    session: str
    thread: str
    number: int
    entry: Any
    arrived: bool = False
    """The group certainly knows that the getter received it."""
    block: tuple[str, int] | None = None
    """The process and the number of the block that has it."""


class Delayed(NamedTuple):
    """An entry that may not be available yet, and until when it is not, by the clock of that process."""

    entry: Any
    process: str = ""
    until: float = 0

    @classmethod
    def since(cls, call: Call | None, seconds: float, entry: Any) -> Delayed:
        """The entry with a delay that this call has started."""
        return (
            cls(entry) if call is None or call.at is None else cls(entry, call.process, call.at + seconds * CLOCK_RATE)
        )

    def is_early_for(self, call: Call) -> bool:
        return call.process == self.process and call.is_settled and (call.returned_at or self.until) < self.until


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
    tail: tuple[Any, ...] = ()
    """The entries that come when there are no others, in a queue that is not FIFO."""
    has_lost: bool = False
    """Whether tasks were lost that a later join may report."""
    delayed: tuple[Delayed, ...] = ()

    @property
    def size(self) -> int:
        return len(self.items) + len(self.tail)

    @property
    def occupied(self) -> int:
        return self.size + len(self.delayed)

    @property
    def in_blocks(self) -> int:
        return sum(taken.block is not None for taken in self.taken)


class SimpleQueue(Model):
    """`queue.SimpleQueue`."""

    counts_tasks: ClassVar[bool] = False
    runs_are_alike: ClassVar[bool] = True
    """Whether returned items stay adjacent, so that only their number matters and not which ones they are."""

    def __init__(self, maxsize: int = 0, redeliver: bool = False, max_deliveries: int = 0, *delays: Any) -> None:
        super().__init__()
        self.maxsize = maxsize
        self.redelivers = bool(redeliver)
        self.max_deliveries = max_deliveries or 0
        self.retry_delay = min(one for one in delays if one is not None) if any(delays[:1]) else None

    def initial(self) -> QueueState:
        return QueueState((), self.maxsize, 0, False, False, (), frozenset(), frozenset())

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._items = {call.number: freeze(call.argument(0, None)) for call in calls if call.operation == "put"}
        gets = [call for call in calls if call.operation == "get" or call.operation in _BATCH_GETS]
        returned = [call for call in gets if call.outcome is Outcome.RETURNED]
        self._got = {call.number: freeze(call.value) for call in returned if call.operation == "get"}
        self._batches = {call.number: [*map(freeze, call.value)] for call in returned if call.operation != "get"}
        self._unanswered = frozenset(call.number for call in gets if not call.is_settled)
        self._given_up = frozenset(call.after for call in calls if call.operation == UNDO)
        # Items that several gets were given: all but the last of these came back.
        seen = Counter(chain(self._got.values(), *self._batches.values()))
        self._received_again = frozenset(item for item, count in seen.items() if count > 1)

    def parts(self, call: Call) -> tuple[str, ...]:
        if call.operation != "put_many":
            return super().parts(call)
        count, error = call.value if call.is_settled else (len(call.arguments[0]), None)
        return tuple([f"put_many {index}" for index in range(count + (error is not None))]) or ("put_nothing",)

    def answers(self, state: QueueState, call: Call, part: str) -> Answers:
        operation, _, index = part.partition(" ")
        return (
            self._put_next(state, call, int(index)) if operation == "put_many" else super().answers(state, call, part)
        )

    # --- in and out

    def do_put(self, state: QueueState, call: Call) -> Answers:
        return self._put(state, call, call.argument(0, None))

    def _put(self, state: QueueState, call: Call, item: Any) -> Answers:
        if state.is_shutdown:
            yield Error("ShutDown"), state
        elif not is_full(state):
            unfinished = state.unfinished + self.counts_tasks
            entry, state = self._entry(state, item), state._replace(unfinished=unfinished)
            if delay := call.argument(3, None):
                yield None, state._replace(delayed=(*state.delayed, Delayed.since(call, delay, entry)))
            else:
                yield None, self._push(state, entry)
        elif may_fail(call, 1):
            yield Error("Full"), state

    def _put_next(self, state: QueueState, call: Call, index: int) -> Answers:
        """One put of a `put_many`. Only the one after those that it reports as put fails."""
        count, error = call.value if call.is_settled else (index + 1, None)
        for answer, following in self._put(state, call, call.arguments[0][index]):
            if answer == (None if index < count else Error(str(error))):
                yield call.value, following

    def do_put_nothing(self, state: QueueState, call: Call) -> Answers:
        yield call.value, state

    def do_get(self, state: QueueState, call: Call) -> Answers:
        if not state.size:
            yield from self._get_nothing(state, may_give_up=may_fail(call))
        for item, following in self._takes(state, call):
            if call.number not in self._got:
                yield item, following
            elif self._got[call.number] == item:
                yield call.value, following

    def do_get_many(self, state: QueueState, call: Call) -> Answers:
        """Any number of the first items may be taken, from one on."""
        if not state.size:
            yield from self._get_nothing(state, may_give_up=may_fail(call, 1))
        seen, begun = self._batches.get(call.number), [(list[Any](), state)]
        while begun:
            items, state = begun.pop()
            if items and (seen is None or seen == items):
                yield items if seen is None else call.value, state
            for item, following in self._takes(state, call) if len(items) < call.arguments[0] else ():
                if seen is None or seen[len(items) : len(items) + 1] == [item]:
                    begun.append(([*items, item], following))

    def _get_nothing(self, state: QueueState, *, may_give_up: bool) -> Answers:
        has_ended = state.is_shutdown and not state.delayed
        if has_ended:  # also beside open blocks, since the caller may be inside one
            yield Error("ShutDown"), state
        if may_give_up and (not has_ended or (state.in_blocks and not state.discards)):
            yield Error("Empty"), state

    def _takes(self, state: QueueState, call: Call) -> Iterator[tuple[Any, QueueState]]:
        """Each item that the call may get next, and the state without it."""
        if state.items:
            yield self._take(*self._pop(state), call)
        elif state.tail:
            yield self._take(state.tail[0], state._replace(tail=state.tail[1:]), call)
        for at, one in enumerate(state.delayed):
            if not one.is_early_for(call):
                yield self._take(one.entry, state._replace(delayed=state.delayed[:at] + state.delayed[at + 1 :]), call)

    def _take(self, entry: Any, state: QueueState, call: Call) -> tuple[Any, QueueState]:
        block = (call.process, call.arguments[3]) if call.operation == "tasks" else None
        item = _counted(self._item(entry)).item
        if block is None and not self.redelivers:
            entry = self._with_item(entry, item)  # its returns are forgotten
        if block is not None or call.session in self.ending or call.number in self._given_up:
            taken = TakenItem(call.session, call.thread, call.number, entry, block=block)
            state = state._replace(taken=(*state.taken, taken))
        return item, state

    def _entry(self, state: QueueState, item: Any) -> Any:
        return freeze(item)

    def _push(self, state: QueueState, entry: Any) -> QueueState:
        return state._replace(items=(*state.items, entry))

    def _push_last(self, state: QueueState, entries: list[Any]) -> QueueState:
        return state._replace(items=(*state.items, *entries))

    def _pop(self, state: QueueState) -> tuple[Any, QueueState]:
        return state.items[0], state._replace(items=state.items[1:])

    def _push_back(self, state: QueueState, entries: list[Any]) -> QueueState:
        return state._replace(items=(*entries, *state.items))

    def _item(self, entry: Any) -> Any:
        """The item in an entry."""
        return entry

    def _with_item(self, entry: Any, item: Any) -> Any:
        """The entry with another item in it."""
        return item

    # --- reads

    def do_qsize(self, state: QueueState, call: Call) -> Answers:
        return ((size, state) for size in range(state.size, state.occupied + 1))

    def do_empty(self, state: QueueState, call: Call) -> Answers:
        return ((is_empty, state) for is_empty in {not state.size, not state.occupied})

    # --- sessions

    def ended(self, state: QueueState, session: str) -> Iterator[QueueState]:
        own = [taken for taken in state.taken if taken.session == session]
        rest = state._replace(taken=tuple([taken for taken in state.taken if taken.session != session]))
        in_progress = max(0, state.unfinished - state.occupied - state.in_blocks)
        for back in self._requeue_choices(own):
            # Another session may have reported some of them done: no more can be lost than are unfinished.
            plain = [taken for taken in back if taken.block is None]
            done = plain[: max(0, len(plain) - in_progress)] if self.redelivers else []
            kept = [taken for taken in back if not any(taken is other for other in done)]
            lost = min(len(own) - len(back), max(0, in_progress - len(plain)))
            for following in self._give_back(rest, [self._came_back(taken, is_certain=False) for taken in kept]):
                yield _lose(following, lost)

    def _came_back(self, taken: TakenItem, *, is_certain: bool) -> Any:
        """Its entry, with one more return."""
        if taken.block is None and not self.redelivers:
            return taken.entry
        former = _counted(self._item(taken.entry))
        return self._with_item(taken.entry, replace(former, least=former.least + is_certain, most=former.most + 1))

    def _requeue_choices(self, own: list[TakenItem]) -> Iterator[list[TakenItem]]:
        """Each possible set of returning items; first those with the items that another get received later.

        Items that no get received again are interchangeable: of each run of them only the number counts.
        """
        runs: list[list[list[TakenItem]]] = []
        for taken in own:
            if self.redelivers or taken.block is not None or taken.number in self._unanswered:
                runs.append([[taken]])
            elif taken.arrived:
                runs.append([[]])
            elif self._item(taken.entry) in self._received_again:
                runs.append([[taken], []])
            elif self.runs_are_alike and runs and len(runs[-1]) > 1 and not runs[-1][0]:
                runs[-1].append([*runs[-1][-1], taken])
            else:
                runs.append([[], [taken]])
        for choice in product(*runs):
            yield [taken for run in choice for taken in run]

    def _give_back(self, state: QueueState, entries: list[Any], end: Call | None = None) -> Iterator[QueueState]:
        """Each possible state after these entries have come back. `end`: the call that has ended their block."""
        if state.discards:
            yield state._replace(unfinished=max(0, state.unfinished - len(entries)))
            return
        for places in product(*map(self._places, entries)):
            head, tail, later = (
                [e for e, place in zip(entries, places, strict=True) if place == to] for to in ("head", "tail", "later")
            )
            following = self._push_last(self._push_back(state, head), tail)
            delayed = (*state.delayed, *(Delayed.since(end, self.retry_delay or 0, entry) for entry in later))
            yield following._replace(unfinished=max(0, state.unfinished - places.count("failed")), delayed=delayed)

    def _places(self, entry: Any) -> Iterable[str]:
        """Where an entry that has come back may go."""
        counted = _counted(self._item(entry))
        return dict.fromkeys(map(self._place_after, range(counted.most, counted.least - 1, -1)))

    def _place_after(self, returns: int) -> str:
        if 0 < self.max_deliveries <= returns:
            return "failed"
        return "later" if returns and self.retry_delay else "tail" if returns >= RETURNS_TO_TAIL else "head"

    def undone(self, state: QueueState, call: Call) -> Iterable[QueueState]:
        own = [taken.entry for taken in state.taken if taken.number == call.after]
        rest = state._replace(taken=tuple([taken for taken in state.taken if taken.number != call.after]))
        return self._give_back(rest, own)

    def estimates(self, calls: Calls) -> Estimates:
        """First in, first out: the items' order can mostly be told from all puts and gets together."""
        puts, gets = order_of_items(calls, self._items, self._got)
        return ranked(puts) | ranked(gets)


class Queue(SimpleQueue):
    """`queue.Queue(maxsize, redeliver)`."""

    counts_tasks: ClassVar[bool] = True

    def do_task_done(self, state: QueueState, call: Call) -> Answers:
        n = call.argument(0, 1)
        if n and state.unfinished - state.in_blocks < n:
            yield Error("ValueError"), state
            return
        for session in self.releasable_sessions(call, [taken.session for taken in state.taken]):
            # A task_done() shows that the thread has received the items of its earlier gets.
            before = [
                taken._replace(arrived=True) if (taken.session, taken.thread) == (session, call.thread) else taken
                for taken in state.taken
            ]
            own = [taken for taken in before if taken.session == session and taken.block is None]
            done = sorted(own, key=lambda taken: taken.thread != call.thread)[:n]
            taken = tuple([other for other in before if not any(other is one for one in done)])
            yield None, state._replace(unfinished=state.unfinished - n, taken=taken)

    def do_tasks(self, state: QueueState, call: Call) -> Answers:
        return self.do_get_many(state, call)

    def do_end_tasks(self, state: QueueState, call: Call) -> Answers:
        number, is_done = call.arguments
        own = [taken for taken in state.taken if taken.block == (call.process, number)]
        rest = state._replace(taken=tuple([taken for taken in state.taken if taken not in own]))
        if is_done:
            yield None, rest._replace(unfinished=max(0, state.unfinished - len(own)))
            return
        for following in self._give_back(rest, [self._came_back(taken, is_certain=True) for taken in own], call):
            yield None, following
        if any(taken.session != call.session for taken in own):
            yield None, state  # a failed block does not report that its session was lost

    def parts(self, call: Call) -> tuple[str, ...]:
        lost = call.operation == "join" and call.outcome is Outcome.RAISED and call.value == "TasksLost"
        return ("begin_join", "fail_join") if lost else super().parts(call)

    def do_begin_join(self, state: QueueState, call: Call) -> Answers:
        if state.has_lost:
            yield Error("TasksLost"), state._replace(has_lost=False, told=state.told | {call.number})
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

    do_resize = do_set_maxsize

    def do_is_shutdown(self, state: QueueState, call: Call) -> Answers:
        yield state.is_shutdown, state

    def do_clear(self, state: QueueState, call: Call) -> Answers:
        unfinished = max(0, state.unfinished - state.occupied)
        yield state.occupied, state._replace(items=(), tail=(), delayed=(), unfinished=unfinished)

    def do_shutdown(self, state: QueueState, call: Call) -> Answers:
        if not call.argument(0, False):
            yield None, state._replace(is_shutdown=True)
            return
        unfinished = max(0, state.unfinished - state.occupied)
        yield (
            None,
            state._replace(items=(), tail=(), delayed=(), is_shutdown=True, discards=True, unfinished=unfinished),
        )


class LifoQueue(Queue):
    """`queue.LifoQueue(maxsize, redeliver)`. Returning items go on top."""

    def _pop(self, state: QueueState) -> tuple[Any, QueueState]:
        return state.items[-1], state._replace(items=state.items[:-1])

    def _push_back(self, state: QueueState, entries: list[Any]) -> QueueState:
        return state._replace(items=(*state.items, *reversed(entries)))

    def _push_last(self, state: QueueState, entries: list[Any]) -> QueueState:
        return state._replace(tail=(*state.tail, *entries))

    def estimates(self, calls: Calls) -> Estimates:
        return {}


class PriorityQueue(Queue):
    """`queue.PriorityQueue(maxsize, redeliver)`: the smallest first; equal ones in order of arrival."""

    runs_are_alike: ClassVar[bool] = False

    def _put(self, state: QueueState, call: Call, item: Any) -> Answers:
        try:
            priority(item)
            return tuple(super()._put(state, call, item))
        except (TypeError, ValueError) as error:  # raised by the put of an incomparable item, never by a get
            return ((Error(type(error).__name__), state),)

    def _entry(self, state: QueueState, item: Any) -> Any:
        key = priority(item)
        # It goes behind equal entries; if it returns, it goes in front of later ones.
        others = (*state.items, *state.tail, *[one.entry for one in state.taken + state.delayed])
        sequence = 1 + max([number for other, number, _ in others if other == key], default=0)
        return key, sequence, freeze(item)

    def _push(self, state: QueueState, entry: Any) -> QueueState:
        return _insert(state, entry)

    def _push_last(self, state: QueueState, entries: list[Any]) -> QueueState:
        return state._replace(tail=(*state.tail, *entries))

    def _push_back(self, state: QueueState, entries: list[Any]) -> QueueState:
        for entry in reversed(entries):
            try:
                state = _insert(state, entry)
            except TypeError:  # incomparable with what was put meanwhile; it must not be lost, so it goes to the head
                state = state._replace(items=(entry, *state.items))
        return state

    def _item(self, entry: Any) -> Any:
        _, _, item = entry
        return item

    def _with_item(self, entry: Any, item: Any) -> Any:
        return (*entry[:2], item)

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


def _lose(state: QueueState, lost: int) -> QueueState:
    """The state after so many tasks were lost with their session."""
    if not lost:
        return state
    state = state._replace(unfinished=state.unfinished - lost, has_lost=state.has_lost or not state.joiners)
    return state._replace(joiners=frozenset(), told=state.told | state.joiners)


def is_full(state: QueueState) -> bool:
    return 0 < state.maxsize <= state.occupied

# SPDX-License-Identifier: Apache-2.0
"""Models Queue, LifoQueue, PriorityQueue and SimpleQueue.

The models are at the end of the module. They use `LabelRules` for ids and lanes, and `ReturnRules` for items that come
back. `queue_state` has the states and the orders of items, and defines *entry* and *block*.

A history records these operations. Items are compared with `==`.

- put(item, block, timeout) and get(block, timeout).
- put_many(items, block, timeout) is a series of puts, and answers (how many were put, the name of its error or None).
- The arguments of put and put_many may go on with a delay, and then with the *label* (id, replace, lane, lane_limit).
- get_many(max_items, block, timeout) answers a list.
- tasks(max_items, block, timeout, number) begins a block, which the number identifies within its process.
- end_tasks(number, is_done) ends it. A block that raises Postpone or Fail ends with postpone_tasks(number, delay) or
  reject_tasks(number) instead.
- task_done(n), join(), shutdown(immediate), set_maxsize(n), cancel(id), state(id) and attempt().
- qsize(), empty(), full(), unfinished_tasks(), is_shutdown() and maxsize().

A delayed item, or a retry, counts for `maxsize` and as a task, and any get may receive it. Clocks of different
processes are not compared, so a get is rejected as too early only if its own process has started the delay.

States hold frozen items, which need not equal the originals. So a get that has returned is compared with its frozen
result, and then answers `call.value`, which always matches.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import Enum, auto
from functools import partial
from itertools import chain, groupby, product
from typing import ClassVar, Final, NamedTuple
from uuid import UUID

from dthreading.testing.history.models.model import Answers, Calls, Estimates, Model, Part, may_fail, ranked
from dthreading.testing.history.models.queue_state import (
    BlockId,
    ByPriority,
    Delayed,
    Fifo,
    Labelled,
    Lifo,
    Order,
    QueueState,
    Returned,
    TakenItem,
    Turn,
    order_of_items,
    priority,
    with_return_count,
    without,
)
from dthreading.testing.history.recorded import UNDO, Call, Error, Outcome, freeze

# --- Ids and lanes

_LABEL_POSITION: Final = 4
"""The position of the label among the arguments of put and put_many."""


class PutLabel(NamedTuple):
    """The keywords of a put. An empty id or lane means none."""

    id: str
    replaces: bool
    lane: str
    limit: int | None


def name_of(name: str | int | UUID | None) -> str:
    """Returns an id or a lane as the queue compares it: 7 equals "7", and a member of an enum equals its value."""
    if name is None:
        return ""
    if isinstance(name, UUID):
        return str(name)
    return str.__str__(name) if isinstance(name, str) else int.__repr__(name)


def label_of_put(call: Call) -> PutLabel | None:
    """The label of a put or put_many; None for any other call, and for a put with neither an id nor a lane."""
    recorded = call.argument(_LABEL_POSITION, default=None) if call.operation in {"put", "put_many"} else None
    if recorded is None:
        return None
    item_id, replaces, lane, limit = recorded
    return PutLabel(name_of(item_id), replaces, name_of(lane), limit)


@dataclass(frozen=True)
class LabelRules:
    """The rules for ids and lanes in one queue.

    The items of a lane stay among the others, in the order of their puts. A get may receive any that its lane lets
    start. So the order and the limit of each lane are checked, but not the order in which lanes have their turns: that
    depends on when delays end, which a history does not show.
    """

    order: Order
    redelivers: bool

    # --- ids

    def find(self, state: QueueState, item_id: str) -> object | None:
        """The waiting or delayed entry with that id, if there is one."""
        return next((entry for entry in state.pending if item_id and self.order.label_of(entry).id == item_id), None)

    def is_running(self, state: QueueState, item_id: str) -> bool:
        return bool(item_id) and any(label.id == item_id for label in self._running(state))

    def _running(self, state: QueueState) -> list[Labelled]:
        """Returns the labels of the taken items that still occupy their ids and lanes."""
        return [self.order.label_of(taken.entry) for taken in state.taken if self.redelivers or taken.block]

    def states_of(self, state: QueueState, item_id: str, call: Call) -> list[str | None]:
        """Returns the possible answers to `Queue.state`."""
        if self.is_running(state, item_id):
            return ["running"]
        entry = self.find(state, item_id)
        if entry is None:
            return ["failed" if item_id in state.failed_ids else None]
        for delayed in state.delayed:
            if delayed.entry is entry:
                return ["delayed"] if delayed.is_early_for(call) else ["delayed", "waiting"]
        return ["waiting"]

    def remove(self, state: QueueState, entry: object) -> QueueState:
        """Returns the state without one of its pending entries. The caller has to finish its task."""
        return state._replace(
            items=tuple(other for other in state.items if other is not entry),
            delayed=tuple(other for other in state.delayed if other.entry is not entry),
        )

    def put(self, state: QueueState, item: object, label: PutLabel, call: Call, delay: float | None) -> QueueState:
        """Returns the state after an accepted put, which replaces any pending or failed item with its id."""
        former = self.find(state, label.id)
        state = state._replace(failed_ids=state.failed_ids - {label.id}, unfinished=state.unfinished + (former is None))
        rest = state if former is None else self.remove(state, former)
        plain = self.order.make_entry(rest, item)
        old = Labelled(None) if former is None else self.order.label_of(former)
        may_be_passed = old.may_be_passed or self.is_running(state, label.id)
        new = Labelled(self.order.item_of(plain), label.id, label.lane, label.limit, may_be_passed=may_be_passed)
        in_order = self.order.with_item(plain, new)
        anywhere = self.order.with_item(plain, replace(new, turn=Turn.UNKNOWN))
        if delay:
            return rest._replace(delayed=(*rest.delayed, Delayed.since(call, delay, anywhere)))
        if former is None:
            joins_later = not label.lane and self.is_running(state, label.id)
            return self.order.push(state, anywhere if joins_later else in_order)
        if label.lane and (old.lane, old.turn) == (label.lane, Turn.STARTED):
            return self.order.push(rest, self.order.with_item(plain, replace(new, turn=Turn.STARTED)))
        has_known_place = former in state.items and replace(old, item=new.item) == new
        swapped = self.order.swap(state, former, in_order) if has_known_place else None
        return swapped or self.order.push(rest, anywhere)

    # --- gets

    def started(self, entry: object) -> object:
        """Returns a labelled entry as it is once it has been delivered."""
        item, label = self.order.item_of(entry), replace(self.order.label_of(entry), turn=Turn.STARTED)
        return self.order.with_item(entry, replace(item, item=label) if type(item) is Returned else label)

    def takes(self, state: QueueState, call: Call) -> Iterator[tuple[object, QueueState]]:
        """Yields each entry that the call may get next, and the state without it."""
        if call.operation == "tasks" or self.redelivers:  # a batch has one item of each lane
            barred = {self.order.label_of(taken.entry).lane for taken in state.taken if taken.number == call.number}
        elif self._has_lanes(state):
            return  # it raises ValueError
        else:
            barred = {self.order.label_of(delayed.entry).lane for delayed in state.delayed}
        may_start = partial(self._may_start, state, barred)
        ordered = state._replace(items=tuple(filter(self._has_place, state.items)))
        if ordered.items:
            entry, _ = self.order.pop(ordered)
            yield entry, self._without_plain(state, entry)
        for entry in state.items:
            if not self._has_place(entry) and may_start(entry):
                yield entry, self.remove(state, entry)
        for index, delayed in enumerate(state.delayed):
            if not delayed.is_early_for(call) and may_start(delayed.entry):
                yield delayed.entry, state._replace(delayed=state.delayed[:index] + state.delayed[index + 1 :])

    def _without_plain(self, state: QueueState, entry: object) -> QueueState:
        """Removes the next entry. Unlike `remove`, it leaves the others that are the same object, as small ints are."""
        positions = tuple(index for index, other in enumerate(state.items) if other is entry)
        position, _ = self.order.pop(state._replace(items=positions))
        return state._replace(items=tuple(other for at, other in enumerate(state.items) if at != position))

    def _has_place(self, entry: object) -> bool:
        """Whether the entry has a known place in the order, and so leaves the queue when a plain item would."""
        label = self.order.label_of(entry)
        return not label.lane and label.turn is not Turn.UNKNOWN

    def _has_lanes(self, state: QueueState) -> bool:
        """Whether some lane certainly has an item."""
        waiting = map(self.order.label_of, state.items)
        return any(label.lane for label in (*waiting, *self._running(state), *self._awaiting_retry(state)))

    def _awaiting_retry(self, state: QueueState) -> list[Labelled]:
        """The items that wait for a retry, or are postponed."""
        labels = [self.order.label_of(delayed.entry) for delayed in state.delayed]
        return [label for label in labels if label.turn is Turn.STARTED]

    def _may_start(self, state: QueueState, barred_lanes: set[str], entry: object) -> bool:
        """Whether a get may receive the entry: no item with its id is running, and its lane lets it start."""
        label = self.order.label_of(entry)
        if self.is_running(state, label.id):
            return False
        if not label.lane:
            return True
        if label.lane in barred_lanes:
            return False
        under_way = sum(other.lane == label.lane for other in self._running(state))
        if label.turn is Turn.IN_ORDER:
            lane = [other for other in map(self.order.label_of, state.pending) if other.lane == label.lane]
            in_order = (other for other in lane if other.turn is Turn.IN_ORDER)
            if next(other for other in in_order if not self.is_running(state, other.id)) is not label:
                return False
            if not label.may_be_passed:  # otherwise the items that have come back may be behind it
                under_way += sum(other.turn is Turn.STARTED for other in lane)
        return label.limit is None or under_way < label.limit

    def may_be_empty(self, state: QueueState) -> bool:
        """Whether every waiting item may have to await its turn."""
        under_way = [label.lane for label in (*self._running(state), *self._awaiting_retry(state))]

        def is_full(label: Labelled) -> bool:
            return label.limit is not None and under_way.count(label.lane) >= label.limit

        full_lanes = {label.lane for label in map(self.order.label_of, state.pending) if is_full(label)} - {""}
        waiting = map(self.order.label_of, state.items)
        return all(label.lane in full_lanes or self.is_running(state, label.id) for label in waiting)


# --- Items that come back

BACKOFF_FAILURES: Final = 3
"""The number of returns from which an item waits for a backoff."""

type _Alternatives = list[list[TakenItem]]
"""The subsets of some adjacent items that may return to the queue, the most likely first."""


class _ReturnChance(Enum):
    """How likely an item is to come back when its session ends."""

    CERTAIN = auto()
    LIKELY = auto()
    UNLIKELY = auto()
    NONE = auto()


class _Destination(Enum):
    """The place to which an item goes when it comes back."""

    HEAD = auto()
    BACKOFF = auto()
    DELAYED = auto()
    FAILED = auto()


class RecordedGets:
    """The facts that a history shows about its gets. Calls are identified by their numbers, and items are frozen."""

    def __init__(self, calls: Calls) -> None:
        gets = [call for call in calls if call.operation in {"get", "get_many", "tasks"}]
        returned = [call for call in gets if call.outcome is Outcome.RETURNED]
        self.items = {call.number: freeze(call.value) for call in returned if call.operation == "get"}
        """The item that each `get` returned."""
        self.batches = {call.number: [*map(freeze, call.value)] for call in returned if call.operation != "get"}
        """The items that each `get_many` or `tasks` returned."""
        self.unanswered = frozenset(call.number for call in gets if not call.is_settled)
        """The gets whose callers received neither an item nor an error from the queue."""
        self.abandoned = frozenset(call.after for call in calls if call.operation == UNDO)
        """The gets whose callers gave up, so that their items are given back."""
        counts = Counter(chain(self.items.values(), *self.batches.values()))
        self.received_again = frozenset(item for item, count in counts.items() if count > 1)
        """The items that several gets returned, and which have therefore probably come back."""


@dataclass(frozen=True)
class ReturnRules:
    """The rules that say which taken items come back to one queue, and where they go.

    When a session ends, these of the items that it had taken return to the head of the queue:

    - Always, the item of a get whose caller never received the answer.
    - Always, the items of an open block.
    - With redelivery, every item that was not reported done.
    - Without redelivery, possibly any item whose receipt the group need not know of. The group learns of a receipt with
      the next call on the same call slot, which only the client knows, and at the latest with a `task_done()` of the
      same thread.

    Items that do not return are subtracted from the unfinished tasks, and waiting joins raise TasksLost. If no join is
    waiting, a later one may raise it.

    An item that has used up `max_deliveries` leaves the queue. If the queue has neither that limit nor a `retry_delay`,
    an item waits for a backoff from its third return on. The failure of a block certainly counts as a return. The end
    of a session may count, if the group knew of the receipt.

    A running item never comes back or fails if a newer item with its id is waiting or delayed. If the newer item waits
    in the same lane, it inherits the running item's place.
    """

    order: Order
    redelivers: bool
    max_deliveries: int
    """0 for no limit."""
    retry_delay: float | None
    """The shortest delay of a retry, or None if the program has given none."""

    def after_session(self, state: QueueState, session: str, gets: RecordedGets) -> Iterator[QueueState]:
        """Yields a state for each choice of which of the session's items return. Its other tasks are lost."""
        own, rest = state.split_taken(lambda taken: taken.session == session)
        in_progress = max(0, state.unfinished - state.occupied - state.in_blocks)  # taken outside blocks, by anyone
        for returning in self._choices(own, gets):
            # Another session may have called task_done() for some of these items. So no more than `in_progress` of
            # the items outside blocks are redelivered or lost, and the oldest count as done.
            outside_blocks = [taken for taken in returning if taken.block is None]
            surplus = max(0, len(outside_blocks) - in_progress)
            done = outside_blocks[:surplus] if self.redelivers else []
            entries = [self.count_return(taken, is_certain=False) for taken in without(returning, done)]
            still_in_progress = max(0, in_progress - len(outside_blocks))
            lost = min(len(own) - len(returning), still_in_progress)
            for following in self.give_back(rest, entries):
                yield _lose_tasks(following, lost)

    def count_return(self, taken: TakenItem, *, is_certain: bool) -> object:
        """Returns the entry with one more return counted: in both bounds if `is_certain`, else in the upper bound."""
        if taken.block is None and not self.redelivers:
            return taken.entry  # only the returns from blocks and by redelivery are counted
        former = with_return_count(self.order.item_of(taken.entry))
        least = former.least + 1 if is_certain else former.least
        return self.order.with_item(taken.entry, Returned(former.item, least, former.most + 1))

    def _choices(self, own: list[TakenItem], gets: RecordedGets) -> Iterator[list[TakenItem]]:
        """Yields each subset of an ended session's items that may return to the queue, the most likely first."""
        decisions: list[_Alternatives] = []
        for chance, run in groupby(own, key=lambda taken: self._chance_of_return(taken, gets)):
            decisions += self._decisions(chance, list(run))
        for choice in product(*decisions):
            yield list(chain.from_iterable(choice))

    def _chance_of_return(self, taken: TakenItem, gets: RecordedGets) -> _ReturnChance:
        if self.redelivers or taken.block is not None or taken.number in gets.unanswered:
            return _ReturnChance.CERTAIN
        if taken.arrived:
            return _ReturnChance.NONE
        if self.order.label_of(taken.entry).item in gets.received_again:
            return _ReturnChance.LIKELY
        return _ReturnChance.UNLIKELY

    def _decisions(self, chance: _ReturnChance, run: list[TakenItem]) -> Iterator[_Alternatives]:
        """Yields the independent decisions about a run of adjacent items that have the same chance."""
        match chance:
            case _ReturnChance.CERTAIN:
                yield [run]
            case _ReturnChance.LIKELY:
                for taken in run:
                    yield [[taken], []]
            case _ReturnChance.UNLIKELY if self.order.returned_items_stay_adjacent:
                # No get received these items again, so they are interchangeable. Only the prefixes are tried, since
                # all subsets would take exponential time.
                yield [run[:length] for length in range(len(run) + 1)]
            case _ReturnChance.UNLIKELY:
                for taken in run:
                    yield [[], [taken]]
            case _ReturnChance.NONE:
                yield [[]]

    def give_back(self, state: QueueState, entries: list[object], end: Call | None = None) -> Iterator[QueueState]:
        """Yields each possible state after the entries have come back. `end` is the call that ended their block."""
        state, entries = self._without_dropped(state, entries)
        for places in product(*map(self._places, entries)):
            by_place: dict[_Destination, list[object]] = {place: [] for place in _Destination}
            for entry, place in zip(entries, places, strict=True):
                by_place[place].append(entry)
            following = self.order.push_front(state, by_place[_Destination.HEAD])
            retries = [Delayed.since(end, self.retry_delay or 0, entry) for entry in by_place[_Destination.DELAYED]]
            retries += [Delayed(entry, is_backoff=True) for entry in by_place[_Destination.BACKOFF]]
            following = following._replace(delayed=(*state.delayed, *retries))
            yield self._with_failed(following, by_place[_Destination.FAILED])

    def postpone(self, state: QueueState, entries: list[object], end: Call, seconds: float) -> QueueState:
        """Returns the state after the block of these entries has raised `Postpone`."""
        state, entries = self._without_dropped(state, entries)
        return state._replace(delayed=(*state.delayed, *[Delayed.since(end, seconds, entry) for entry in entries]))

    def reject(self, state: QueueState, entries: list[object]) -> QueueState:
        """Returns the state after the block of these entries has raised `Fail`."""
        return self._with_failed(*self._without_dropped(state, entries))

    def _without_dropped(self, state: QueueState, entries: list[object]) -> tuple[QueueState, list[object]]:
        """Finishes the returning entries that the queue discards or has replaced, and returns the others."""
        if state.discards:
            return state.with_finished(len(entries)), []
        if not self._ids_of(entries):
            return state, entries
        pending = self._ids_of(state.pending)
        running = self._ids_of(taken.entry for taken in state.taken if self.redelivers or taken.block)
        others = []
        for entry in entries:
            label = self.order.label_of(entry)
            if label.turn is not Turn.STARTED and label.id in pending | running:  # a plain get has freed its id
                others.append(self.order.with_item(entry, label.item))
            elif label.id not in pending:
                others.append(entry)
            elif label.lane:
                state = state._replace(items=tuple(self._with_place_of(label, other) for other in state.items))
        return state.with_finished(len(entries) - len(others)), others

    def _with_place_of(self, former: Labelled, entry: object) -> object:
        """Returns the entry with the place of `former` if it replaces `former` in its lane, and otherwise unchanged."""
        label = self.order.label_of(entry)
        if (label.id, label.lane) != (former.id, former.lane):
            return entry
        return self.order.with_item(entry, replace(label, turn=Turn.STARTED))

    def _with_failed(self, state: QueueState, entries: list[object]) -> QueueState:
        return state._replace(failed_ids=state.failed_ids | self._ids_of(entries)).with_finished(len(entries))

    def _ids_of(self, entries: Iterable[object]) -> set[str]:
        return {self.order.label_of(entry).id for entry in entries} - {""}

    def _places(self, entry: object) -> Iterable[_Destination]:
        """Returns where an entry may go, for each count of returns within its bounds, the highest first."""
        counted = with_return_count(self.order.item_of(entry))
        return dict.fromkeys(map(self._place_after, range(counted.most, counted.least - 1, -1)))

    def _place_after(self, returns: int) -> _Destination:
        if 0 < self.max_deliveries <= returns:
            return _Destination.FAILED
        if returns and self.retry_delay:
            return _Destination.DELAYED
        if returns >= BACKOFF_FAILURES and self.retry_delay is None and not self.max_deliveries:
            return _Destination.BACKOFF
        return _Destination.HEAD


def _lose_tasks(state: QueueState, lost: int) -> QueueState:
    """Returns the state after `lost` tasks were lost with their session."""
    if not lost:
        return state
    state = state._replace(unfinished=state.unfinished - lost)
    if not state.joiners:
        return state._replace(has_lost=True)  # for a later join to report
    return state._replace(joiners=frozenset(), failed_joins=state.failed_joins | state.joiners)


# --- The models

_DELAY_POSITION: Final = 3
"""The position of the delay among the arguments of put and put_many."""


class _PutOfBatch(NamedTuple):
    """The part of a `put_many` that puts one of its items."""

    item_index: int


class SimpleQueue(Model):
    """`queue.SimpleQueue`, and the base class that implements puts and gets for all queues."""

    counts_tasks: ClassVar[bool] = False
    order: ClassVar[Order] = Fifo()

    # Set by `prepare`.
    _gets: RecordedGets
    _has_labels: bool

    def __init__(
        self,
        maxsize: int = 0,
        redeliver: bool = False,
        max_deliveries: int = 0,
        retry_delay: float | None = None,
        retry_delay_max: float | None = None,
    ) -> None:
        super().__init__()
        self.maxsize = maxsize
        shortest_delay = retry_delay
        if retry_delay is not None and retry_delay_max is not None:
            shortest_delay = min(retry_delay, retry_delay_max)
        self._returns = ReturnRules(self.order, bool(redeliver), max_deliveries or 0, shortest_delay)
        self._labels = LabelRules(self.order, bool(redeliver))

    def initial(self) -> QueueState:
        return QueueState(maxsize=self.maxsize)

    def prepare(self, calls: Calls) -> None:
        super().prepare(calls)
        self._gets = RecordedGets(calls)
        self._has_labels = any(map(label_of_put, calls))

    def parts(self, call: Call) -> tuple[Part, ...]:
        """Splits a `put_many` into one part for each item that it has tried to put."""
        if call.operation != "put_many":
            return super().parts(call)
        if call.is_settled:
            put_count, error = call.value
            attempts = put_count if error is None else put_count + 1
        else:
            items, *_ = call.arguments
            attempts = len(items)
        if not attempts:
            return ("put_nothing",)
        return tuple(map(_PutOfBatch, range(attempts)))

    def answers(self, state: QueueState, call: Call, part: Part) -> Answers:
        if isinstance(part, _PutOfBatch):
            return self._put_next(state, call, part.item_index)
        return super().answers(state, call, part)

    # --- puts and gets

    def do_put(self, state: QueueState, call: Call) -> Answers:
        item = call.argument(0, default=None)
        return self._put(state, call, item)

    def _put(self, state: QueueState, call: Call, item: object) -> Answers:
        if state.is_shutdown:
            yield Error("ShutDown"), state
        elif label := label_of_put(call):
            yield from self._put_labelled(state, call, item, label)
        elif not state.is_full:
            entry = self.order.make_entry(state, item)
            if self.counts_tasks:
                state = state._replace(unfinished=state.unfinished + 1)
            if delay := delay_of(call):
                yield None, state._replace(delayed=(*state.delayed, Delayed.since(call, delay, entry)))
            else:
                yield None, self.order.push(state, entry)
        elif may_fail(call, position=1):
            yield Error("Full"), state

    def _put_labelled(self, state: QueueState, call: Call, item: object, label: PutLabel) -> Answers:
        """Yields the results of a put with a label. A duplicate or a replacement needs no free space."""
        is_pending = self._labels.find(state, label.id) is not None
        if not label.replaces and (is_pending or self._labels.is_running(state, label.id)):
            yield False, state
        elif is_pending or not state.is_full:
            yield True, self._labels.put(state, item, label, call, delay_of(call))
        elif may_fail(call, position=1):
            yield Error("Full"), state

    def _put_next(self, state: QueueState, call: Call, index: int) -> Answers:
        """Puts the item at `index` of a `put_many`. The put must succeed, unless the call reported failure there."""
        expected = None
        if call.is_settled:
            count, error = call.value
            if index >= count:
                expected = Error(str(error))
        items, *_ = call.arguments
        for answer, following in self._put(state, call, items[index]):
            if (answer if type(answer) is Error else None) == expected:
                yield call.value, following

    def do_put_nothing(self, state: QueueState, call: Call) -> Answers:
        """The only part of a `put_many` without items."""
        yield call.value, state

    def do_get(self, state: QueueState, call: Call) -> Answers:
        if self._may_be_empty(state):
            yield from self._errors_when_empty(state, may_give_up=may_fail(call))
        has_returned = call.number in self._gets.items
        for item, following in self._possible_takes(state, call):
            if not has_returned:
                yield item, following
            elif self._gets.items[call.number] == item:
                yield call.value, following

    def do_get_many(self, state: QueueState, call: Call) -> Answers:
        """Takes between one and `max_items` items. A last attempt comes alone."""
        if self._may_be_empty(state):
            yield from self._errors_when_empty(state, may_give_up=may_fail(call, position=1))
        received = self._gets.batches.get(call.number)  # None unless the call has returned
        for items, following in self._possible_batches(state, call, received):
            if received is None:
                yield items, following
            elif received == items:
                yield call.value, following

    def _possible_batches(
        self, state: QueueState, call: Call, received: list[object] | None
    ) -> Iterator[tuple[list[object], QueueState]]:
        """Yields each batch that the call may get, with the next state. If `received` is known, only its prefixes."""
        max_items, *_ = call.arguments
        stack: list[tuple[list[object], QueueState]] = [([], state)]  # the items taken so far, and the state then
        while stack:
            items, current = stack.pop()
            if items:
                yield items, current
            if len(items) >= max_items:
                continue
            for item, following in self._possible_takes(current, call):
                longer = [*items, item]
                if items and self._returns.max_deliveries > 1 and self._has_last_attempt(following, call):
                    continue
                if received is None or received[: len(longer)] == longer:
                    stack.append((longer, following))

    def _has_last_attempt(self, state: QueueState, call: Call) -> bool:
        """Whether the call has taken an item for a block that has failed before, and has no further delivery left."""
        entries = [taken.entry for taken in state.taken if taken.number == call.number and taken.block]
        returns = max((with_return_count(self.order.item_of(entry)).least for entry in entries), default=0)
        return returns >= self._returns.max_deliveries - 1

    def _may_be_empty(self, state: QueueState) -> bool:
        if any(delayed.is_backoff and not self.order.label_of(delayed.entry).lane for delayed in state.delayed):
            return False  # the getter would receive that item
        return self._labels.may_be_empty(state) if self._has_labels else not state.size

    def _errors_when_empty(self, state: QueueState, *, may_give_up: bool) -> Answers:
        """Yields the errors that a get may raise when no item is available."""
        has_ended = state.is_shutdown and not state.occupied
        if has_ended:  # even while blocks are open, since the caller may be inside one of them
            yield Error("ShutDown"), state
        may_come_back = state.in_blocks > 0 and not state.discards
        if may_give_up and (not has_ended or may_come_back):
            yield Error("Empty"), state

    def _possible_takes(self, state: QueueState, call: Call) -> Iterator[tuple[object, QueueState]]:
        """Yields each item that the call may get next, and the state without it."""
        if self._has_labels:
            yield from (self._take(entry, rest, call) for entry, rest in self._labels.takes(state, call))
            return
        if state.items:
            entry, rest = self.order.pop(state)
            yield self._take(entry, rest, call)
        for index, delayed in enumerate(state.delayed):
            if not delayed.is_early_for(call):
                others = state.delayed[:index] + state.delayed[index + 1 :]
                yield self._take(delayed.entry, state._replace(delayed=others), call)

    def _take(self, entry: object, state: QueueState, call: Call) -> tuple[object, QueueState]:
        """Returns the item of a removed entry and the next state, which remembers the entry if it may come back."""
        block_id = _block_opened_by(call)
        item = with_return_count(self.order.item_of(entry)).item
        if block_id is None and not self._returns.redelivers:
            entry = self.order.with_item(entry, item)  # drops the count of its returns
        elif type(item) is Labelled:
            entry = self._labels.started(entry)
        if type(item) is Labelled:
            item = item.item
        may_come_back = block_id is not None or call.session in self.ending or call.number in self._gets.abandoned
        if may_come_back or (self._has_labels and self._returns.redelivers):  # `task_done` frees its id and lane
            taken = TakenItem(call.session, call.thread, call.number, entry, block=block_id)
            state = state._replace(taken=(*state.taken, taken))
        return item, state

    # --- reads

    def do_qsize(self, state: QueueState, call: Call) -> Answers:
        """Answers any size that is possible, since any number of the delayed items may have become available."""
        return ((size, state) for size in range(state.least_qsize, state.occupied + 1))

    def do_empty(self, state: QueueState, call: Call) -> Answers:
        """Answers both True and False if all items are delayed."""
        return ((is_empty, state) for is_empty in {not state.least_qsize, not state.occupied})

    # --- sessions

    def ended(self, state: QueueState, session: str) -> Iterator[QueueState]:
        return self._returns.after_session(state, session, self._gets)

    def undone(self, state: QueueState, call: Call) -> Iterable[QueueState]:
        own, rest = state.split_taken(lambda taken: taken.number == call.after)
        return self._returns.give_back(rest, [taken.entry for taken in own])

    def estimates(self, calls: Calls) -> Estimates:
        """Guesses the order of a FIFO queue's items, which mostly follows from all puts and gets together."""
        if not isinstance(self.order, Fifo):
            return {}
        items = {call.number: freeze(call.argument(0, default=None)) for call in calls if call.operation == "put"}
        puts, gets = order_of_items(calls, items, self._gets.items)
        return ranked(puts) | ranked(gets)


class Queue(SimpleQueue):
    """`queue.Queue(maxsize, redeliver)`."""

    counts_tasks: ClassVar[bool] = True

    def do_task_done(self, state: QueueState, call: Call) -> Answers:
        """Finishes `n` tasks that are outside blocks, beginning with those that the calling thread has taken."""
        n = call.argument(0, default=1)
        outside_blocks = state.unfinished - state.in_blocks
        if n and outside_blocks < n:
            yield Error("ValueError"), state
            return
        for session in self.releasable_sessions(call, [taken.session for taken in state.taken]):
            remaining = _without_done(state.taken, session, call.thread, n)
            yield None, state._replace(unfinished=state.unfinished - n, taken=remaining)

    def do_tasks(self, state: QueueState, call: Call) -> Answers:
        return self.do_get_many(state, call)

    def do_end_tasks(self, state: QueueState, call: Call) -> Answers:
        """Ends a block. Its tasks are finished if it succeeded, and otherwise its items come back."""
        _number, is_done = call.arguments
        own, rest = _split_block(state, call)
        if is_done:
            yield None, rest.with_finished(len(own))
            return
        entries = [self._returns.count_return(taken, is_certain=True) for taken in own]
        for following in self._returns.give_back(rest, entries, end=call):
            yield None, following
        if any(taken.session != call.session for taken in own):
            yield None, state  # a failed block does not report that its session was lost

    def do_postpone_tasks(self, state: QueueState, call: Call) -> Answers:
        own, rest = _split_block(state, call)
        _number, delay = call.arguments
        yield None, self._returns.postpone(rest, [taken.entry for taken in own], call, _seconds(delay))

    def do_reject_tasks(self, state: QueueState, call: Call) -> Answers:
        own, rest = _split_block(state, call)
        yield None, self._returns.reject(rest, [taken.entry for taken in own])

    def do_attempt(self, state: QueueState, call: Call) -> Answers:
        """Answers for the thread's innermost block, which has the highest number."""
        own = [taken for taken in state.taken if taken.thread == call.thread]
        blocks = [taken.block for taken in own if taken.block and taken.block[0] == call.process]
        if not blocks:
            yield Error("RuntimeError"), state
            return
        counts = [with_return_count(self.order.item_of(taken.entry)) for taken in own if taken.block == max(blocks)]
        for returns in range(max(count.least for count in counts), max(count.most for count in counts) + 1):
            yield returns + 1, state

    def do_cancel(self, state: QueueState, call: Call) -> Answers:
        item_id = name_of(*call.arguments)
        entry = self._labels.find(state, item_id)
        if entry is None:
            yield item_id in state.failed_ids, state._replace(failed_ids=state.failed_ids - {item_id})
        else:
            yield True, self._labels.remove(state, entry).with_finished(1)

    def do_state(self, state: QueueState, call: Call) -> Answers:
        return ((answer, state) for answer in self._labels.states_of(state, name_of(*call.arguments), call))

    def parts(self, call: Call) -> tuple[Part, ...]:
        """Splits a join that raised TasksLost in two, since the loss may happen while it waits."""
        if call.operation == "join" and call.outcome is Outcome.RAISED and call.value == "TasksLost":
            return ("begin_join", "fail_join")
        return super().parts(call)

    def do_begin_join(self, state: QueueState, call: Call) -> Answers:
        """Begins a join that fails because of an earlier loss, or that waits for a later one. Both cases are tried."""
        if state.has_lost:
            yield Error("TasksLost"), state._replace(has_lost=False, failed_joins=state.failed_joins | {call.number})
        if state.unfinished:
            yield Error("TasksLost"), state._replace(joiners=state.joiners | {call.number})

    def do_fail_join(self, state: QueueState, call: Call) -> Answers:
        if call.number in state.failed_joins:
            yield Error("TasksLost"), state

    def do_join(self, state: QueueState, call: Call) -> Answers:
        if not state.unfinished:
            yield None, state

    def do_full(self, state: QueueState, call: Call) -> Answers:
        yield state.is_full, state

    def do_unfinished_tasks(self, state: QueueState, call: Call) -> Answers:
        yield state.unfinished, state

    def do_maxsize(self, state: QueueState, call: Call) -> Answers:
        yield state.maxsize, state

    def do_set_maxsize(self, state: QueueState, call: Call) -> Answers:
        maxsize = call.argument(0, default=0)
        yield None, state._replace(maxsize=maxsize)

    do_resize = do_set_maxsize

    def do_is_shutdown(self, state: QueueState, call: Call) -> Answers:
        yield state.is_shutdown, state

    def do_clear(self, state: QueueState, call: Call) -> Answers:
        yield state.occupied, state.cleared()

    def do_shutdown(self, state: QueueState, call: Call) -> Answers:
        immediate = call.argument(0, default=False)
        if immediate:
            state = state.cleared()._replace(discards=True)
        yield None, state._replace(is_shutdown=True)


class LifoQueue(Queue):
    """`queue.LifoQueue(maxsize, redeliver)`."""

    order: ClassVar[Order] = Lifo()


class PriorityQueue(Queue):
    """`queue.PriorityQueue(maxsize, redeliver)`."""

    order: ClassVar[Order] = ByPriority()

    def _put(self, state: QueueState, call: Call, item: object) -> Answers:
        try:
            priority(item)  # an invalid item is refused even if the queue is full or shut down
            return tuple(super()._put(state, call, item))  # eager, so that its errors are raised in this `try`
        except (TypeError, ValueError) as error:  # raised by the put of an incomparable item, never by a get
            return ((Error(type(error).__name__), state),)


def _block_opened_by(get: Call) -> BlockId | None:
    """The `with tasks()` block that the call begins; None for any other get."""
    if get.operation != "tasks":
        return None
    _max_items, _blocking, _timeout, number, *_ = get.arguments
    return get.process, number


def _split_block(state: QueueState, end: Call) -> tuple[list[TakenItem], QueueState]:
    """Returns the items of the block that this call ends, and the state without them."""
    number, *_ = end.arguments
    return state.split_taken(lambda taken: taken.block == (end.process, number))


def _without_done(items: tuple[TakenItem, ...], session: str, thread: str, n: int) -> tuple[TakenItem, ...]:
    """Returns the items that remain taken after that thread of the session has called `task_done(n)`."""
    # The call shows that the thread has received the items of its earlier gets.
    updated = [one._replace(arrived=True) if (one.session, one.thread) == (session, thread) else one for one in items]
    own = [taken for taken in updated if taken.session == session and taken.block is None]
    done = sorted(own, key=lambda taken: taken.thread != thread)[:n]  # the thread's own items first
    return tuple(without(updated, done))


def delay_of(put: Call) -> float | None:
    """The delay of a put or put_many in seconds, if it has one."""
    delay: float | timedelta | None = put.argument(_DELAY_POSITION, default=None)
    return None if delay is None else _seconds(delay)


def _seconds(delay: float | timedelta) -> float:
    return delay.total_seconds() if isinstance(delay, timedelta) else delay

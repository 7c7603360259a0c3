# SPDX-License-Identifier: Apache-2.0
"""Which taken items come back to a queue's model, and where they go.

When a session ends, items that it had taken return to the head of the queue:

- always, the item of a get whose caller never received the answer;
- always, the items of an open block;
- with redelivery, every item that was not reported done;
- without, possibly any item whose receipt the group need not know of. It learns of that with the next call on the same
  call slot, which only the client knows, and at the latest with a `task_done()` of the same thread.

Items that do not return are subtracted from the unfinished tasks, and waiting joins raise TasksLost. If none
is waiting, a later one may.

An item that has used up `max_deliveries` leaves the queue. If the queue has neither that limit nor a `retry_delay`, an
item waits for a backoff from its third return on. The failure of a block certainly counts as a return. The end of a
session may, if the group knew of the receipt.

A running item never comes back or fails if a newer one with its id is waiting or delayed. If that one waits in the
same lane, it inherits the running item's place.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import chain, groupby, product
from typing import Final

from dthreading.testing.history.models.model import Calls
from dthreading.testing.history.models.queue_order import Order
from dthreading.testing.history.models.queue_state import (
    Delayed,
    Labelled,
    QueueState,
    Returned,
    TakenItem,
    Turn,
    with_return_count,
    without,
)
from dthreading.testing.history.recorded import UNDO, Call, Outcome, freeze

__all__ = ["Gets", "ReturnRules"]

BACKOFF_FAILURES: Final = 3
"""The number of returns from which an item waits for a backoff."""

type _Alternatives = list[list[TakenItem]]
"""The subsets of some adjacent items that may return to the queue, the most likely first."""


class _Chance(Enum):
    """How likely an item is to come back when its session ends."""

    CERTAIN = auto()
    LIKELY = auto()
    UNLIKELY = auto()
    NONE = auto()


class _Place(Enum):
    """Where an item goes when it comes back."""

    HEAD = auto()
    BACKOFF = auto()
    DELAYED = auto()
    FAILED = auto()


class Gets:
    """What a history shows of its gets. Calls are identified by their numbers, and items are frozen."""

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
    """The rules of one queue, which follow from its order and its options."""

    order: Order
    redelivers: bool
    max_deliveries: int
    """0 for no limit."""
    retry_delay: float | None
    """The shortest delay of a retry, or None if the program has given none."""

    def after_session(self, state: QueueState, session: str, gets: Gets) -> Iterator[QueueState]:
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

    def _choices(self, own: list[TakenItem], gets: Gets) -> Iterator[list[TakenItem]]:
        """Yields each subset of an ended session's items that may return to the queue, the most likely first."""
        decisions: list[_Alternatives] = []
        for chance, run in groupby(own, key=lambda taken: self._chance_of_return(taken, gets)):
            decisions += self._decisions(chance, list(run))
        for choice in product(*decisions):
            yield list(chain.from_iterable(choice))

    def _chance_of_return(self, taken: TakenItem, gets: Gets) -> _Chance:
        if self.redelivers or taken.block is not None or taken.number in gets.unanswered:
            return _Chance.CERTAIN
        if taken.arrived:
            return _Chance.NONE
        if self.order.label_of(taken.entry).item in gets.received_again:
            return _Chance.LIKELY
        return _Chance.UNLIKELY

    def _decisions(self, chance: _Chance, run: list[TakenItem]) -> Iterator[_Alternatives]:
        """Yields the independent decisions about a run of adjacent items that have the same chance."""
        match chance:
            case _Chance.CERTAIN:
                yield [run]
            case _Chance.LIKELY:
                for taken in run:
                    yield [[taken], []]
            case _Chance.UNLIKELY if self.order.returned_items_stay_adjacent:
                # No get received these items again, so they are interchangeable. Only the prefixes are tried, since
                # all subsets would take exponential time.
                yield [run[:length] for length in range(len(run) + 1)]
            case _Chance.UNLIKELY:
                for taken in run:
                    yield [[], [taken]]
            case _Chance.NONE:
                yield [[]]

    def give_back(self, state: QueueState, entries: list[object], end: Call | None = None) -> Iterator[QueueState]:
        """Yields each possible state after the entries have come back. `end` is the call that ended their block."""
        state, entries = self._without_dropped(state, entries)
        for places in product(*map(self._places, entries)):
            by_place: dict[_Place, list[object]] = {place: [] for place in _Place}
            for entry, place in zip(entries, places, strict=True):
                by_place[place].append(entry)
            following = self.order.push_front(state, by_place[_Place.HEAD])
            retries = [Delayed.since(end, self.retry_delay or 0, entry) for entry in by_place[_Place.DELAYED]]
            retries += [Delayed(entry, is_backoff=True) for entry in by_place[_Place.BACKOFF]]
            following = following._replace(delayed=(*state.delayed, *retries))
            yield self._with_failed(following, by_place[_Place.FAILED])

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
        """Returns the entry with the place of `former` if it replaces that in its lane, and else unchanged."""
        label = self.order.label_of(entry)
        if (label.id, label.lane) != (former.id, former.lane):
            return entry
        return self.order.with_item(entry, replace(label, turn=Turn.STARTED))

    def _with_failed(self, state: QueueState, entries: list[object]) -> QueueState:
        return state._replace(failed_ids=state.failed_ids | self._ids_of(entries)).with_finished(len(entries))

    def _ids_of(self, entries: Iterable[object]) -> set[str]:
        return {self.order.label_of(entry).id for entry in entries} - {""}

    def _places(self, entry: object) -> Iterable[_Place]:
        """Returns where an entry may go, for each count of returns within its bounds, the highest first."""
        counted = with_return_count(self.order.item_of(entry))
        return dict.fromkeys(map(self._place_after, range(counted.most, counted.least - 1, -1)))

    def _place_after(self, returns: int) -> _Place:
        if 0 < self.max_deliveries <= returns:
            return _Place.FAILED
        if returns and self.retry_delay:
            return _Place.DELAYED
        if returns >= BACKOFF_FAILURES and self.retry_delay is None and not self.max_deliveries:
            return _Place.BACKOFF
        return _Place.HEAD


def _lose_tasks(state: QueueState, lost: int) -> QueueState:
    """The state after `lost` tasks were lost with their session."""
    if not lost:
        return state
    state = state._replace(unfinished=state.unfinished - lost)
    if not state.joiners:
        return state._replace(has_lost=True)  # for a later join to report
    return state._replace(joiners=frozenset(), failed_joins=state.failed_joins | state.joiners)

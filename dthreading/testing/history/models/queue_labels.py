# SPDX-License-Identifier: Apache-2.0
"""The rules of ids and lanes in a queue's model.

The items of a lane stay among the others, in the order of their puts. A get may receive any that its lane lets start.
So the order and the limit of each lane are checked, but not the order in which lanes have their turns: that depends on
when delays end, which a history does not show.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from dthreading.testing.history.models.queue_order import Order
from dthreading.testing.history.models.queue_state import Delayed, Labelled, QueueState, Returned, Turn
from dthreading.testing.history.recorded import Call

__all__ = ["LabelRules", "PutLabel", "label_of_put", "name_of"]

_LABEL_POSITION: Final = 4
"""The position of the label among the arguments of put and put_many."""


class PutLabel(NamedTuple):
    """The keywords of a put. An empty id or lane means none."""

    id: str
    replaces: bool
    lane: str
    limit: int | None


def name_of(name: str | int | UUID | None) -> str:
    """An id or a lane as the queue compares it: 7 equals "7", and a member of an enum equals its value."""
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
    """The rules of one queue."""

    order: Order
    redelivers: bool

    # --- ids

    def find(self, state: QueueState, item_id: str) -> object | None:
        """The waiting or delayed entry with that id, if there is one."""
        return next((entry for entry in state.pending if item_id and self.order.label_of(entry).id == item_id), None)

    def is_running(self, state: QueueState, item_id: str) -> bool:
        return bool(item_id) and any(label.id == item_id for label in self._running(state))

    def _running(self, state: QueueState) -> list[Labelled]:
        """The taken items that still have their ids and lanes."""
        return [self.order.label_of(taken.entry) for taken in state.taken if self.redelivers or taken.block]

    def states_of(self, state: QueueState, item_id: str, call: Call) -> list[str | None]:
        """The possible answers to `Queue.state`."""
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
        """Whether it leaves the queue when a plain item would."""
        label = self.order.label_of(entry)
        return not label.lane and label.turn is not Turn.UNKNOWN

    def _has_lanes(self, state: QueueState) -> bool:
        """Whether some lane certainly has an item."""
        waiting = map(self.order.label_of, state.items)
        return any(label.lane for label in (*waiting, *self._running(state), *self._resting(state)))

    def _resting(self, state: QueueState) -> list[Labelled]:
        """The items that wait for a retry, or are postponed."""
        labels = [self.order.label_of(delayed.entry) for delayed in state.delayed]
        return [label for label in labels if label.turn is Turn.STARTED]

    def _may_start(self, state: QueueState, barred_lanes: set[str], entry: object) -> bool:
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
        under_way = [label.lane for label in (*self._running(state), *self._resting(state))]

        def is_full(label: Labelled) -> bool:
            return label.limit is not None and under_way.count(label.lane) >= label.limit

        full_lanes = {label.lane for label in map(self.order.label_of, state.pending) if is_full(label)} - {""}
        waiting = map(self.order.label_of, state.items)
        return all(label.lane in full_lanes or self.is_running(state, label.id) for label in waiting)

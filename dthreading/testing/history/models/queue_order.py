# SPDX-License-Identifier: Apache-2.0
"""The orders in which entries leave a queue's model: FIFO, LIFO, or by priority."""

from bisect import insort
from typing import ClassVar, NamedTuple

from dthreading.testing.history.models.priority_order import priority
from dthreading.testing.history.models.queue_state import Labelled, QueueState, with_label
from dthreading.testing.history.recorded import freeze

__all__ = ["ByPriority", "Fifo", "Lifo", "Order"]


class _PriorityEntry(NamedTuple):
    """The entry of a PriorityQueue. In the other queues, an entry is the item itself."""

    key: object
    sequence: int
    """Orders the entries with equal keys. It is unique among them, so their items are never compared."""
    item: object

    def __repr__(self) -> str:
        return repr(tuple(self))  # a report may show many


class Order:
    """The base class of the orders, which build entries and move them into and out of a state."""

    returned_items_stay_adjacent: ClassVar[bool] = True
    """If true, only the number of returned items matters, and not which ones they are."""

    def make_entry(self, state: QueueState, item: object) -> object:
        """Returns the entry for an item that is put in `state`."""
        return freeze(item)

    def item_of(self, entry: object) -> object:
        return entry

    def label_of(self, entry: object) -> Labelled:
        """The entry's item as a getter receives it, with its id and lane."""
        return with_label(self.item_of(entry))

    def with_item(self, entry: object, item: object) -> object:
        """Returns the entry with another item in it."""
        return item

    def push(self, state: QueueState, entry: object) -> QueueState:
        """Adds the entry of a put."""
        return state._replace(items=(*state.items, entry))

    def swap(self, state: QueueState, former: object, entry: object) -> QueueState | None:
        """Adds an entry in the place of one of `state.items`. Returns None if a history does not show that place."""
        return state._replace(items=tuple(entry if other is former else other for other in state.items))

    def pop(self, state: QueueState) -> tuple[object, QueueState]:
        """Returns the next entry of `state.items`, and the state without it."""
        return state.items[0], state._replace(items=state.items[1:])

    def push_front(self, state: QueueState, entries: list[object]) -> QueueState:
        """Adds returning entries so that they are taken next."""
        return state._replace(items=(*entries, *state.items))


class Fifo(Order):
    """First in, first out."""


class Lifo(Order):
    """Last in, first out. Returning items go on top."""

    def pop(self, state: QueueState) -> tuple[object, QueueState]:
        return state.items[-1], state._replace(items=state.items[:-1])

    def push_front(self, state: QueueState, entries: list[object]) -> QueueState:
        return state._replace(items=(*state.items, *reversed(entries)))


class ByPriority(Order):
    """The smallest first; equal ones in order of arrival."""

    returned_items_stay_adjacent: ClassVar[bool] = False

    def make_entry(self, state: QueueState, item: object) -> object:
        key = priority(item)
        # It goes behind equal entries; if it returns, it goes in front of later ones.
        others = (*state.items, *[one.entry for one in state.taken + state.delayed])
        sequences = [other.sequence for other in map(_as_priority_entry, others) if other.key == key]
        return _PriorityEntry(key, max(sequences, default=0) + 1, freeze(item))

    def item_of(self, entry: object) -> object:
        return _as_priority_entry(entry).item

    def with_item(self, entry: object, item: object) -> object:
        return _as_priority_entry(entry)._replace(item=item)

    def push(self, state: QueueState, entry: object) -> QueueState:
        """Inserts the entry in order. Raises TypeError if it cannot be compared with the entries that it meets."""
        items = list(state.items)
        # A new greatest entry is compared with the last one only, so no entry nearer the head can make it fail.
        if items and items[-1] < entry:
            items.append(entry)
        else:
            insort(items, _as_priority_entry(entry))
        return state._replace(items=tuple(items))

    def swap(self, state: QueueState, former: object, entry: object) -> QueueState | None:
        """The entry has its own priority, but the former one's age, which is not compared with that of its equals."""
        if _as_priority_entry(entry).sequence > 1:
            return None
        return self.push(state._replace(items=tuple(other for other in state.items if other is not former)), entry)

    def push_front(self, state: QueueState, entries: list[object]) -> QueueState:
        for entry in reversed(entries):
            try:
                state = self.push(state, entry)
            except TypeError:  # incomparable with what was put meanwhile; it must not be lost, so it goes to the head
                state = state._replace(items=(entry, *state.items))
        return state


def _as_priority_entry(entry: object) -> _PriorityEntry:
    assert isinstance(entry, _PriorityEntry)
    return entry

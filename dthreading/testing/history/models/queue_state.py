# SPDX-License-Identifier: Apache-2.0
"""Defines the state of a queue's model, and the orders in which items leave it: FIFO, LIFO, or by priority.

An *entry* is an item as a state stores it: hashable, wrapped in `Returned` once it has come back, and with its sort key
in a PriorityQueue. An item with an id or a lane is first wrapped in `Labelled`.

A *block* is a `with tasks()` statement, whose items come back if it fails.

The last part of the module guesses the order of a FIFO queue's items, which speeds up the search.
"""

import heapq
import math
from bisect import insort
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, fields
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum, auto
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Address
from itertools import islice
from pathlib import PurePath
from types import FunctionType
from typing import Any, ClassVar, Final, NamedTuple
from uuid import UUID

from dthreading.testing.history.recorded import Call, freeze

# --- The state

CLOCK_RATE: Final = 0.98
"""The fraction of a delay that must have passed on a client's clock, which may run slower than the group's."""

type BlockId = tuple[str, int]
"""The process of a block, and the number of the block in that process."""


@dataclass(frozen=True, slots=True)
class Returned:
    """An item that has come back. The group has counted between `least` and `most` returns of it.

    The bounds differ because a history does not show whether the end of a session was counted as a return.
    """

    item: object
    least: int = 0
    most: int = 0


def with_return_count(item: object) -> Returned:
    """Returns the item with its count of returns, which is zero if the item has never come back."""
    if type(item) is Returned:
        return item
    return Returned(item)


class Turn(Enum):
    """How much a history shows of a labelled item's place among the other items."""

    IN_ORDER = auto()
    UNKNOWN = auto()
    """The item has got its place at a moment that no call shows, such as the end of a delay."""
    STARTED = auto()
    """The item was delivered, or has the place of one that was. It counts as under way in its lane even while it waits.
    """


@dataclass(frozen=True, slots=True)
class Labelled:
    """An item with its id and its lane. An empty id or lane means none."""

    item: object
    id: str = ""
    lane: str = ""
    limit: int | None = None
    turn: Turn = Turn.IN_ORDER
    may_be_passed: bool = False
    """Whether the item was put while one with its id was running, so that later items of its lane may start first."""


def with_label(item: object) -> Labelled:
    """Returns an entry's item with its label, and without its count of returns. A plain item gets an empty label."""
    inner = with_return_count(item).item
    return inner if type(inner) is Labelled else Labelled(inner)


class TakenItem(NamedTuple):
    """An entry that was taken and is not reported done. A state records it only if it may come back."""

    session: str
    thread: str
    number: int
    """The number of the call that took the entry."""
    entry: object
    arrived: bool = False
    """Whether the group certainly knows that the getter has received the item."""
    block: BlockId | None = None
    """The block that holds the entry; None after a plain get."""


def without(items: Sequence[TakenItem], removed: Sequence[TakenItem]) -> list[TakenItem]:
    """Returns the items that are not in `removed`. They are compared by identity, since a batch may have equal ones."""
    return [taken for taken in items if not any(taken is other for other in removed)]


class Delayed(NamedTuple):
    """A delayed entry. It is unavailable before the time `until` on the clock of `process`.

    The defaults stand for a delay whose start is unknown, so that no get is too early for the entry.
    """

    entry: object
    process: str = ""
    until: float = 0
    is_backoff: bool = False
    """Whether the entry waits only because it keeps failing. It then counts as queued, and a get may receive it early.
    """

    @classmethod
    def since(cls, call: Call | None, seconds: float, entry: object) -> Delayed:
        """Returns the entry with a delay that `call` has started. Without the time of a call, the start is unknown."""
        if call is None or call.at is None:
            return cls(entry)
        return cls(entry, call.process, call.at + seconds * CLOCK_RATE)

    def is_early_for(self, call: Call) -> bool:
        """Whether the call has certainly returned before the delay was over."""
        if call.process != self.process or not call.is_settled or not call.returned_at:
            return False
        return call.returned_at < self.until


class QueueState(NamedTuple):
    """A queue's state. The defaults are those of a new, unbounded queue."""

    items: tuple[Any, ...] = ()
    """The entries that are available."""
    maxsize: int = 0
    unfinished: int = 0
    is_shutdown: bool = False
    discards: bool = False
    """Whether the shutdown was immediate, so that items that come back are dropped."""
    taken: tuple[TakenItem, ...] = ()
    joiners: frozenset[int] = frozenset()
    """The waiting joins that will raise TasksLost; they move to `failed_joins` when tasks are lost."""
    failed_joins: frozenset[int] = frozenset()
    has_lost: bool = False
    """Whether tasks were lost that a later join may report."""
    delayed: tuple[Delayed, ...] = ()
    failed_ids: frozenset[str] = frozenset()

    @property
    def pending(self) -> tuple[object, ...]:
        """The entries that are waiting or delayed."""
        return (*self.items, *[delayed.entry for delayed in self.delayed])

    @property
    def size(self) -> int:
        """The number of entries that are certainly available."""
        return len(self.items)

    @property
    def least_qsize(self) -> int:
        """The answer to `qsize` if no delay has ended."""
        return self.size + sum(delayed.is_backoff for delayed in self.delayed)

    @property
    def occupied(self) -> int:
        """The number of entries that count towards `maxsize`."""
        return self.size + len(self.delayed)

    @property
    def in_blocks(self) -> int:
        """The number of entries that open `with tasks()` blocks hold."""
        return sum(taken.block is not None for taken in self.taken)

    @property
    def is_full(self) -> bool:
        return 0 < self.maxsize <= self.occupied

    def cleared(self) -> QueueState:
        """Returns the state without any entries. Their tasks count as finished."""
        return self._replace(items=(), delayed=()).with_finished(self.occupied)

    def with_finished(self, tasks: int) -> QueueState:
        """Returns the state with that many fewer unfinished tasks."""
        return self._replace(unfinished=max(0, self.unfinished - tasks))

    def split_taken(self, is_chosen: Callable[[TakenItem], bool]) -> tuple[list[TakenItem], QueueState]:
        """Returns the chosen items of `taken`, and the state without them."""
        chosen = [taken for taken in self.taken if is_chosen(taken)]
        others = [taken for taken in self.taken if not is_chosen(taken)]
        return chosen, self._replace(taken=tuple(others))


# --- The sort key of a PriorityQueue's item

NO_PREFIX: Final = sentinel("NO_PREFIX")
"""The prefix of an item that has no order."""

PLAIN: Final = (int, float, str, bytes, bytearray)
"""The built-in types that are compared by value."""
ORDERED: Final = (date, time, timedelta, Decimal, Fraction, Enum, PurePath, UUID, IPv4Address, IPv6Address)
"""The other types of the standard library that the queue can compare. An enum counts only if it supports `<`."""


def priority(item: object) -> object:
    """Returns a key that Python compares in the way in which the queue compares the item.

    The key is the item's *comparable prefix*: the parts that Python compares, up to the first part that has no order.
    For example, the key of `(1, "a", {}, 2)` is `(1, "a")`. This function is written from the documentation, and
    independently of the queue's own code.

    Raises:
        TypeError: the item has nothing to compare it by, or only user code defines its order.
        ValueError: the item contains a NaN.

    """
    prefix, is_whole = _prefix(item)
    begins_unordered = prefix == () and not is_whole  # a sequence whose first element has no order
    if prefix is NO_PREFIX or begins_unordered:
        raise TypeError("no part of it has an order")
    return prefix


def _prefix(item: Any) -> tuple[object, bool]:
    """Returns the comparable prefix of the item, and whether that is the whole item."""
    if type(item).__module__ == "numpy" and not item.ndim:  # a scalar, recognised without importing numpy
        if item != item:  # noqa: PLR0124 - NaN and NaT differ from themselves
            raise ValueError("NaN has no order")
        item = item.item()
    if isinstance(item, float | Decimal) and "nan" in str(item).lower():  # `math.isnan` raises for a signalling NaN
        raise ValueError("NaN has no order")
    item = _compared_fields(item)
    if isinstance(item, tuple | list | deque):
        return _prefix_of_sequence(item)
    if not _has_order(item):
        return NO_PREFIX, False
    # A subclass of a plain type may override `<` in Python. Some of the ORDERED types are written in Python too.
    is_user_defined = isinstance(type(item).__lt__, FunctionType) and not isinstance(item, ORDERED)
    if is_user_defined or not isinstance(item, PLAIN + ORDERED):
        raise TypeError("only user code knows its order")
    return item, True


def _compared_fields(item: object) -> object:
    """Returns the tuple by which an ordered dataclass or attrs instance is compared, and any other item as it is."""
    owner = next(cls for cls in type(item).__mro__ if "__lt__" in vars(cls))
    if getattr(vars(owner).get("__dataclass_params__"), "order", False):
        return tuple([getattr(item, field.name) for field in fields(owner) if field.compare])
    if "__attrs_attrs__" in vars(owner):
        return tuple([getattr(item, field.name) for field in vars(owner)["__attrs_attrs__"] if field.order])
    return item


def _has_order(item: Any) -> bool:
    try:
        result = item < item  # noqa: PLR0124 - only the type of the result matters
    except TypeError:
        return False
    return isinstance(result, bool) and not isinstance(item, AbstractSet | Mapping)  # for these, `<` means subset


def _prefix_of_sequence(items: Iterable[object]) -> tuple[object, bool]:
    """As `_prefix`, for a sequence. The prefix ends at the first element that is not wholly comparable."""
    prefixes = []
    for item in items:
        prefix, is_whole = _prefix(item)
        if prefix is not NO_PREFIX:
            prefixes.append(prefix)
        if not is_whole:
            return tuple(prefixes), False
    return tuple(prefixes), True


# --- The orders in which entries leave a queue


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


# --- Guessing the order of a FIFO queue's items

WINDOW_MAX = 64
"""How many candidates for the next item are considered. A history with more overlap cannot be searched anyway."""


class _PutAndGet(NamedTuple):
    """The put of one item, and the get that received the item, if any."""

    put: Call
    get: Call | None
    get_called: float = math.inf
    """This and `get_end` are infinitely late if no get is known."""
    get_end: float = math.inf


class _End(NamedTuple):
    """The position at which the put or the get of an item has ended."""

    at: float
    item: int
    """The index of the item's `_PutAndGet`."""


class ItemOrder(NamedTuple):
    """The puts in the guessed order of their items, and the gets that took those items, in the same order."""

    puts: list[Call]
    gets: list[Call]


def order_of_items(calls: Sequence[Call], items: dict[int, object], received: dict[int, object]) -> ItemOrder:
    """Guesses the order in which items went through a FIFO queue, from when each was put and taken.

    Two overlapping puts do not show their order, and the gets that do may come much later. A search that guesses wrong
    at the puts finds out only then, and must redo everything in between. So the guess considers both. It only decides
    what the search tries first, and cannot change the verdict.

    `items` has the item of each put, and `received` has the item of each get, by the number of the call.
    """
    gets_by_item: defaultdict[object, deque[Call]] = defaultdict(deque)
    for call in calls:
        if call.number in received:
            gets_by_item[received[call.number]].append(call)
    # Only a put that succeeded has the value None; a put that raised has the name of its error.
    puts = [call for call in calls if call.number in items and call.is_settled and call.value is None]
    pairs = []
    for call in sorted(puts, key=lambda put: put.called):
        gets = gets_by_item[items[call.number]]
        if gets:
            get = gets.popleft()
            pairs.append(_PutAndGet(call, get, get.called, get.end))
        else:
            pairs.append(_PutAndGet(call, None))
    order = _sort(pairs)
    return ItemOrder([pair.put for pair in order], [pair.get for pair in order if pair.get is not None])


def _sort(pairs: list[_PutAndGet]) -> list[_PutAndGet]:
    """Returns `pairs`, which are sorted by the beginning of their puts, in a plausible order of their items.

    An item can be next unless another remaining item's put ended before its put began, or that item's get ended before
    its get began. Among such candidates, the item whose get ended first is chosen.
    """
    remaining = dict(enumerate(pairs))
    put_ends = [_End(pair.put.end, index) for index, pair in remaining.items()]
    get_ends = [_End(pair.get_end, index) for index, pair in remaining.items()]
    heapq.heapify(put_ends)
    heapq.heapify(get_ends)
    order = []
    while remaining:
        first_put_end = _earliest(put_ends, remaining)
        first_get_end = _earliest(get_ends, remaining)
        candidates = []
        for index, pair in islice(remaining.items(), WINDOW_MAX):
            if pair.put.called > first_put_end:
                break
            if pair.get_called <= first_get_end:
                candidates.append(_End(pair.get_end, index))
        chosen = next(iter(remaining))  # if no item fits, the one whose put began first
        if candidates:
            chosen = min(candidates).item
        order.append(remaining.pop(chosen))
    return order


def _earliest(heap: list[_End], remaining: dict[int, _PutAndGet]) -> float:
    """Returns the earliest end of a remaining item, and drops earlier ones from the heap."""
    while heap[0].item not in remaining:
        heapq.heappop(heap)
    return heap[0].at

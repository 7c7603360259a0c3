# SPDX-License-Identifier: Apache-2.0
"""The state of a queue's model, and the records in it.

An *entry* is an item as a state stores it: hashable, wrapped in `Returned` once it has come back, and with its sort key
in a PriorityQueue. An item with an id or a lane is first wrapped in `Labelled`.

A *block* is a `with tasks()` statement, whose items come back if it fails.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from dthreading.testing.history.recorded import Call

__all__ = [
    "BlockId",
    "Delayed",
    "Labelled",
    "QueueState",
    "Returned",
    "TakenItem",
    "Turn",
    "with_label",
    "with_return_count",
    "without",
]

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
    """The item with its count of returns, which is zero for one that has never come back."""
    if type(item) is Returned:
        return item
    return Returned(item)


class Turn(Enum):
    """What a history shows of a labelled item's place among the others."""

    IN_ORDER = auto()
    UNKNOWN = auto()
    """It has got its place at a moment that no call shows, such as the end of a delay."""
    STARTED = auto()
    """It has been delivered, or has the place of an item that was. It is under way in its lane even while it waits."""


@dataclass(frozen=True, slots=True)
class Labelled:
    """An item with its id and its lane, of which an empty one means none."""

    item: object
    id: str = ""
    lane: str = ""
    limit: int | None = None
    turn: Turn = Turn.IN_ORDER
    may_be_passed: bool = False
    """Whether it was put while an item with its id was running, so that later items of its lane may start first."""


def with_label(item: object) -> Labelled:
    """The item of an entry without its count of returns, and with its label, which is empty for a plain item."""
    inner = with_return_count(item).item
    return inner if type(inner) is Labelled else Labelled(inner)


class TakenItem(NamedTuple):
    """An entry that is taken and not reported done. Kept only if it may come back."""

    session: str
    thread: str
    number: int
    """The number of the call that took the entry."""
    entry: object
    arrived: bool = False
    """The group certainly knows that the getter received it."""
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
    """Whether it only waits because it keeps failing. It then counts as queued, and a get may receive it early."""

    @classmethod
    def since(cls, call: Call | None, seconds: float, entry: object) -> Delayed:
        """The entry with a delay that `call` has started. Without a call and its time, the start is unknown."""
        if call is None or call.at is None:
            return cls(entry)
        return cls(entry, call.process, call.at + seconds * CLOCK_RATE)

    def is_early_for(self, call: Call) -> bool:
        """Whether the call has certainly returned before the delay was over."""
        if call.process != self.process or not call.is_settled or not call.returned_at:
            return False
        return call.returned_at < self.until


class QueueState(NamedTuple):
    """A queue's state."""

    items: tuple[Any, ...]
    """The entries that are available."""
    maxsize: int
    unfinished: int
    is_shutdown: bool
    discards: bool
    """Whether the shutdown was immediate, so that items that come back are dropped."""
    taken: tuple[TakenItem, ...]
    joiners: frozenset[int]
    """The waiting joins that will raise TasksLost; they move to `failed_joins` when tasks are lost."""
    failed_joins: frozenset[int]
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

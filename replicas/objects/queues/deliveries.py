# SPDX-License-Identifier: Apache-2.0
"""Records the items that a queue has delivered, by session, until they are acknowledged or their tasks are done.

An item must not be lost with the answer that carries it. Suppose that a worker dies while it waits in `get`, and that
the queue hands it an item before the worker's session expires. Nobody ever sees that answer. So a delivered item passes
through two stages:

1. It is *unacknowledged* while the answer may not have reached the client. If the session ends now, every kind of queue
   returns the item to its head.
2. It is *taken* once the client has acknowledged the answer. The queue then only counts it. But if the queue
   redelivers, or a `with task()` block has the item, the queue *retains* it until its task ends, so that it can be
   delivered again.

A *taker* is a session that has items in either stage. A *ticket* is the number of a delivery, counted from 1.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, Literal

from replicas.objects.queues.entries import Entries, QueueEntry, concatenate, split

type _Mode = Literal["forget", "count", "keep"]
"""How much a queue stores of an acknowledged item."""

FORGET: Final = "forget"
"""A SimpleQueue stores nothing of an acknowledged item."""
COUNT: Final = "count"
"""A Queue only counts the acknowledged items of each session."""
KEEP: Final = "keep"
"""A Queue with `redeliver=True` retains the items themselves."""

_CALL_SLOT_BYTES: Final = 7
"""How many bytes of an item reference make up its call slot: the most that fit into a signed 64-bit number."""


def call_slot_of(item_ref: bytes) -> int:
    """Returns the artificial call slot under which a large item is delivered.

    The client still has to fetch the parts after its `get` is answered, so acknowledging that answer must not
    acknowledge the item. The result is negative, and therefore never a real call slot.
    """
    return -1 - int.from_bytes(item_ref[-_CALL_SLOT_BYTES:])


@dataclass(slots=True)
class Delivery:
    """The items of one answer."""

    call_slot: int
    thread: int
    """The getter's token; for a `with task()` block, the token of that block."""
    entries: Entries
    is_block: bool = False
    """Whether a `with task()` block has the items. No `task_done` ends such a delivery."""
    has_arrived: bool = False
    """Whether the client has acknowledged the items."""
    fence: int = 0
    """For a block, a number that is higher than those of all earlier blocks and locks. It is 0 before `JOBS_SINCE`."""

    @property
    def is_being_fetched(self) -> bool:
        """Whether the delivery is a large item whose parts the client does not have yet. See `call_slot_of`."""
        return self.call_slot < 0 and not self.has_arrived


class _Taker:
    """The deliveries to one session. `unacknowledged` and `threads` are indexes into `items`."""

    __slots__ = ("counted_tasks", "items", "threads", "unacknowledged")

    def __init__(self) -> None:
        self.counted_tasks = 0
        """In the mode COUNT, the number of acknowledged items whose tasks are not done."""
        self.items: OrderedDict[int, Delivery] = OrderedDict()
        """The unacknowledged and the retained deliveries, by ticket, the oldest first. None of them is empty."""
        self.unacknowledged: dict[int, int] = {}
        """The tickets of the unacknowledged deliveries, by call slot."""
        self.threads: dict[int, OrderedDict[int, None]] = {}
        """The tickets of each thread or block, the oldest first."""

    def add(self, ticket: int, delivery: Delivery) -> None:
        self.items[ticket] = delivery
        if delivery.thread not in self.threads:
            self.threads[delivery.thread] = OrderedDict()
        self.threads[delivery.thread][ticket] = None
        if not delivery.has_arrived:
            self.unacknowledged[delivery.call_slot] = ticket

    def remove(self, ticket: int) -> Delivery:
        delivery = self.items.pop(ticket)
        of_thread = self.threads[delivery.thread]
        del of_thread[ticket]
        if not of_thread:
            del self.threads[delivery.thread]
        if not delivery.has_arrived:
            del self.unacknowledged[delivery.call_slot]
        return delivery

    def remove_oldest(self, thread: int, n: int) -> Entries:
        """Removes up to `n` entries: the thread's oldest, and then the session's."""
        parts: list[Entries] = []
        while n:
            ticket = self._oldest_ticket(thread)
            if ticket is None:
                break
            part, rest = split(self.items[ticket].entries, n)
            if rest:
                self.items[ticket].entries = rest
            else:
                self.remove(ticket)
            parts.append(part)
            n -= len(part)
        return concatenate(parts)

    def _oldest_ticket(self, thread: int) -> int | None:
        """Returns the ticket to which a `task_done` of this thread refers, if there is one.

        The thread's own deliveries come first. A large item that another thread is still fetching cannot be done yet.
        """
        for ticket in self.threads.get(thread, ()):
            if not self.items[ticket].is_block:
                return ticket
        for ticket, delivery in self.items.items():
            if not delivery.is_block and not delivery.is_being_fetched:
                return ticket
        return None

    @property
    def tasks(self) -> int:
        """How many items the session has."""
        return self.counted_tasks + sum(len(delivery.entries) for delivery in self.items.values())


class Deliveries:
    """All sessions' deliveries of one queue."""

    def __init__(self, mode: _Mode) -> None:
        self.mode = mode
        # Invariant: no taker is empty, and each is a live session.
        self.takers: dict[int, _Taker] = {}
        self.ticket = 0
        """The ticket of the latest delivery."""
        self.in_blocks = 0
        """How many items all `with task()` blocks have."""
        self.on_forgotten: Callable[[Entries], None] | None = None
        """Called with the entries that are not retained, once their get can no longer be undone."""

    def has_block(self, session: int) -> bool:
        """Whether a `with task()` block of that session is open."""
        return session in self.takers and any(delivery.is_block for delivery in self.takers[session].items.values())

    def is_open(self, session: int, block: int) -> bool:
        """Whether the `with task()` block with this token still has its items."""
        return bool(self._tickets(session, block, is_block=True))

    def entries_of(self, session: int, block: int) -> Iterator[QueueEntry]:
        """Yields the entries of the `with task()` block with this token."""
        for ticket in self._tickets(session, block, is_block=True):
            yield from self.takers[session].items[ticket].entries

    def of_block(self, session: int, block: int) -> list[Delivery]:
        """Returns the deliveries of the `with task()` block with this token."""
        return [self.takers[session].items[ticket] for ticket in self._tickets(session, block, is_block=True)]

    def find(self, serial: int) -> tuple[int, Delivery]:
        """Returns the session that has the running item with this serial, and its delivery."""
        return next(
            (session, delivery)
            for session, taker in self.takers.items()
            for delivery in taker.items.values()
            if any(entry.serial == serial for entry in delivery.entries)
        )

    def retains(self, delivery: Delivery) -> bool:
        """Whether the entries of `delivery` are stored until their tasks end."""
        return self.mode == KEEP or delivery.is_block

    def add(self, session: int, delivery: Delivery) -> None:
        """Records the answer to a get."""
        if session not in self.takers:
            self.takers[session] = _Taker()
        taker = self.takers[session]
        self.ticket += 1
        assert delivery.call_slot not in taker.unacknowledged, "a call slot's next call acknowledges its answer"
        taker.add(self.ticket, delivery)
        if delivery.is_block:
            self.in_blocks += len(delivery.entries)

    def count_taken(self, session: int, n: int) -> None:
        """Records `n` items that the session has taken in a shared call log. They need no acknowledgement."""
        self.takers.setdefault(session, _Taker()).counted_tasks += n

    def _tickets(self, session: int, thread: int, *, is_block: bool) -> list[int]:
        """Returns the tickets of a thread, the oldest first. With `is_block`, `thread` is the token of a block."""
        taker = self.takers.get(session)
        if taker is None:
            return []
        return [ticket for ticket in taker.threads.get(thread, ()) if taker.items[ticket].is_block == is_block]

    def _remove(self, session: int, ticket: int) -> Delivery:
        delivery = self.takers[session].remove(ticket)
        if delivery.is_block:
            self.in_blocks -= len(delivery.entries)
        self._drop_if_empty(session)
        return delivery

    def _drop_if_empty(self, session: int) -> None:
        taker = self.takers[session]
        if not taker.counted_tasks and not taker.items:
            del self.takers[session]

    def unacknowledged(self, session: int, call_slot: int) -> Delivery | None:
        """Returns the delivery in this call slot, unless there is none or the client has received it."""
        taker = self.takers.get(session)
        if taker is None or call_slot not in taker.unacknowledged:
            return None
        return taker.items[taker.unacknowledged[call_slot]]

    def is_in_block(self, session: int, call_slot: int) -> bool:
        """Whether a block has the large item in this artificial call slot, whether that has arrived or not."""
        taker = self.takers.get(session)
        return taker is not None and any(each.is_block and each.call_slot == call_slot for each in taker.items.values())

    def awaits_acknowledgement(self, session: int) -> bool:
        """Whether the session has an item that only its acknowledgement keeps from being delivered again."""
        taker = self.takers.get(session)
        return taker is not None and not all(self.retains(taker.items[each]) for each in taker.unacknowledged.values())

    def acknowledge(self, session: int, call_slot: int) -> None:
        """Records that the client has received the delivery in this call slot, if there is one."""
        taker = self.takers.get(session)
        if taker is not None and call_slot in taker.unacknowledged:
            self._acknowledge_ticket(taker, taker.unacknowledged[call_slot])
            self._drop_if_empty(session)

    def _acknowledge_ticket(self, taker: _Taker, ticket: int) -> None:
        """Moves a delivery to its second stage, in which it is retained, counted or forgotten."""
        delivery = taker.items[ticket]
        if self.retains(delivery):
            delivery.has_arrived = True
            del taker.unacknowledged[delivery.call_slot]
            return
        taker.remove(ticket)
        if self.on_forgotten is not None:
            self.on_forgotten(delivery.entries)
        if self.mode == COUNT:
            taker.counted_tasks += len(delivery.entries)

    def retained(self) -> Iterator[Entries]:
        """Yields the entries that are stored until their tasks are done, one group for each delivery."""
        for taker in self.takers.values():
            for delivery in filter(self.retains, taker.items.values()):
                yield delivery.entries

    def mark_done(self, session: int, thread: int, n: int) -> Entries:
        """Ends up to `n` tasks of a taker, first the thread's oldest and then others. Returns the retained entries.

        Where items are only counted, the call also acknowledges the thread's earlier gets: a thread that reports a task
        as done must have received them.
        """
        taker = self.takers[session]
        retained: Entries = []
        if self.mode == KEEP:
            retained = taker.remove_oldest(thread, n)
        else:
            if taker.items:  # saves the search if all deliveries are acknowledged
                for ticket in self._tickets(session, thread, is_block=False):
                    self._acknowledge_ticket(taker, ticket)
            counted = min(n, taker.counted_tasks)
            taker.counted_tasks -= counted
            if counted < n:  # the rest are unacknowledged deliveries to other threads
                forgotten = taker.remove_oldest(thread, n - counted)
                if self.on_forgotten is not None:
                    self.on_forgotten(forgotten)
        self._drop_if_empty(session)
        return retained

    def turn_into_block(self, session: int, thread: int) -> None:
        """Gives the items of that thread's plain gets to a block with the same token."""
        for ticket in self._tickets(session, thread, is_block=False):
            delivery = self.takers[session].items[ticket]
            delivery.is_block = True
            self.in_blocks += len(delivery.entries)

    def end_block(self, session: int, block: int) -> Entries:
        """Removes and returns the entries of the `with task()` block that has this token."""
        tickets = self._tickets(session, block, is_block=True)
        return concatenate([self._remove(session, ticket).entries for ticket in tickets])

    def take_back(self, session: int, call_slot: int) -> Delivery | None:
        """Removes and returns the `unacknowledged` delivery in this call slot, if there is one."""
        if self.unacknowledged(session, call_slot) is None:
            return None
        return self._remove(session, self.takers[session].unacknowledged[call_slot])

    def take_back_latest(self, session: int, thread: int) -> Entries:
        """Removes and returns the entries of the thread's latest get outside a block."""
        if tickets := self._tickets(session, thread, is_block=False):
            return self._remove(session, tickets[-1]).entries
        return []

    def end_session(self, session: int) -> tuple[list[Delivery], int]:
        """Removes a session. Returns its deliveries in order, and the number of its tasks that were only counted."""
        taker = self.takers.pop(session, None)
        if taker is None:
            return [], 0
        deliveries = list(taker.items.values())
        self.in_blocks -= sum(len(delivery.entries) for delivery in deliveries if delivery.is_block)
        return deliveries, taker.counted_tasks

    def dump_rows(self) -> list[tuple[object, ...]]:
        """Returns the snapshot rows.

        Each taker has a row (session, count), followed by (session, ticket, call slot, thread, entry, unacknowledged)
        for each of its entries. The entries of a block have True as a further field, and then any fence.
        """
        rows: list[tuple[object, ...]] = []
        for session, taker in self.takers.items():
            rows.append((session, taker.counted_tasks))
            for ticket, delivery in taker.items.items():
                place = (session, ticket, delivery.call_slot, delivery.thread)
                flags: list[int] = [not delivery.has_arrived]
                if delivery.is_block:
                    flags += [True, delivery.fence] if delivery.fence else [True]
                rows += [(*place, entry.row(), *flags) for entry in delivery.entries]
        return rows

    def load_row(self, row: tuple[Any, ...]) -> None:
        """The inverse of `dump_rows`, row by row."""
        match row:
            case session, count:
                self.takers[session] = _Taker()
                self.takers[session].counted_tasks = count
            case _:
                self._load_entry(row)

    def _load_entry(self, row: tuple[Any, ...]) -> None:
        session, ticket, call_slot, thread, entry, unacknowledged, *block_flag = row
        is_block = bool(block_flag)
        taker = self.takers[session]
        if ticket not in taker.items:
            delivery = Delivery(call_slot, thread, entries=[], is_block=is_block, has_arrived=not unacknowledged)
            delivery.fence = sum(block_flag[1:])
            taker.add(ticket, delivery)
        entries = taker.items[ticket].entries
        assert isinstance(entries, list)
        entries.append(QueueEntry(*entry))
        if is_block:
            self.in_blocks += 1

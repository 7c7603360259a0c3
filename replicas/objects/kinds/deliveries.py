# SPDX-License-Identifier: Apache-2.0
"""The items that a queue has delivered, by session: those not yet acknowledged, and the tasks that are not done.

A delivered item passes through two stages. *Unacknowledged*: the answer may never have reached the client, so in every
kind of queue the item goes back to the head if the session ends. *Taken*: the client has it and works on it. Taken
items are only counted, unless the queue redelivers or a `with task()` block has them; then they are *kept* until their
task ends.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from replicas.objects.kinds.entries import ROW, Entries, concatenate, split

__all__ = ["Deliveries", "Delivery"]

FORGET: Final = "forget"
"""The modes say what is stored of an acknowledged item. SimpleQueue: nothing."""
COUNT: Final = "count"
"""Queue: only a count."""
KEEP: Final = "keep"
"""Queue(redeliver=True): the item itself."""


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


class _Taker:
    """The deliveries to one session."""

    __slots__ = ("call_slots", "count", "items", "threads")

    def __init__(self) -> None:
        # Invariants: call_slots holds the tickets of the deliveries that have not arrived. threads orders the tickets
        # by thread. count is 0 unless COUNT. No delivery is empty.
        self.count = 0
        self.items: OrderedDict[int, Delivery] = OrderedDict()
        """By ticket, in the order in which they were handed out."""
        self.call_slots: dict[int, int] = {}
        self.threads: dict[int, OrderedDict[int, None]] = {}

    def add(self, ticket: int, delivery: Delivery) -> None:
        self.items[ticket] = delivery
        self.threads.setdefault(delivery.thread, OrderedDict())[ticket] = None
        if not delivery.has_arrived:
            self.call_slots[delivery.call_slot] = ticket

    def remove(self, ticket: int) -> Delivery:
        delivery = self.items.pop(ticket)
        of_thread = self.threads[delivery.thread]
        del of_thread[ticket]
        if not of_thread:
            del self.threads[delivery.thread]
        if not delivery.has_arrived:
            del self.call_slots[delivery.call_slot]
        return delivery

    def remove_oldest(self, thread: int, n: int) -> Entries:
        """Removes up to `n` entries: the thread's oldest, and then the session's."""
        parts: list[Entries] = []
        while n and (ticket := self._oldest(thread)):
            part, rest = split(self.items[ticket].entries, n)
            if rest:
                self.items[ticket].entries = rest
            else:
                self.remove(ticket)
            parts.append(part)
            n -= len(part)
        return concatenate(parts)

    def _oldest(self, thread: int) -> int:
        """The ticket that a `task_done` of that thread refers to; 0: none. The client cannot have a large item that it
        is still fetching, whose call slot is negative.
        """
        for ticket in self.threads.get(thread, ()):
            if not self.items[ticket].is_block:
                return ticket
        for ticket, delivery in self.items.items():
            if not delivery.is_block and (delivery.call_slot >= 0 or delivery.has_arrived):
                return ticket
        return 0

    @property
    def tasks(self) -> int:
        """How many items the session has."""
        return self.count + sum(len(delivery.entries) for delivery in self.items.values())


class Deliveries:
    """All sessions' deliveries of one queue.

    Args:
        mode: FORGET, COUNT or KEEP.

    """

    def __init__(self, mode: str) -> None:
        assert mode in {FORGET, COUNT, KEEP}
        self.mode = mode
        # Invariant: no taker is empty, and each is a live session.
        self.takers: dict[int, _Taker] = {}
        self.ticket = 0
        self.in_blocks = 0
        """How many items all `with task()` blocks have."""

    def __contains__(self, session: int) -> bool:
        return session in self.takers

    def has_block(self, session: int) -> bool:
        """Whether a `with task()` block of that session is open."""
        return session in self.takers and any(one.is_block for one in self.takers[session].items.values())

    def keeps(self, delivery: Delivery) -> bool:
        """Whether its entries are stored until their tasks end."""
        return self.mode == KEEP or delivery.is_block

    def handed(self, session: int, delivery: Delivery) -> None:
        """Records the answer to a get."""
        taker = self.takers.get(session)
        if taker is None:
            taker = self.takers[session] = _Taker()
        self.ticket += 1
        assert delivery.call_slot not in taker.call_slots, "a call slot's next call acknowledges its answer"
        taker.add(self.ticket, delivery)
        self._count_block(delivery, 1)

    def _count_block(self, delivery: Delivery, sign: int) -> None:
        if delivery.is_block:
            self.in_blocks += sign * len(delivery.entries)

    def _unacknowledged(self, session: int, call_slot: int) -> int:
        """The ticket of the answer of that call slot; 0 if it has arrived."""
        return self.takers[session].call_slots.get(call_slot, 0) if session in self.takers else 0

    def _tickets(self, session: int, thread: int, *, is_block: bool) -> list[int]:
        """Those of a thread's gets or of a block, the oldest first."""
        taker = self.takers.get(session) or _Taker()
        return [ticket for ticket in taker.threads.get(thread, ()) if taker.items[ticket].is_block == is_block]

    def _remove(self, session: int, ticket: int) -> Delivery:
        delivery = self.takers[session].remove(ticket)
        self._count_block(delivery, -1)
        self._drop_if_empty(session)
        return delivery

    def in_transit(self, session: int, call_slot: int) -> Delivery | None:
        """The answer of that call slot, if it is not acknowledged."""
        ticket = self._unacknowledged(session, call_slot)
        return self.takers[session].items[ticket] if ticket else None

    def acknowledged(self, session: int, call_slot: int) -> None:
        """The answer of that call slot has arrived."""
        if ticket := self._unacknowledged(session, call_slot):
            self._received(self.takers[session], ticket)
            self._drop_if_empty(session)

    def _received(self, taker: _Taker, ticket: int) -> None:
        delivery = taker.items[ticket]
        if self.keeps(delivery):
            delivery.has_arrived = True
            del taker.call_slots[delivery.call_slot]
            return
        taker.remove(ticket)
        if self.mode == COUNT:
            taker.count += len(delivery.entries)

    def kept(self) -> Iterator[Entries]:
        """The entries that are stored until their tasks are done, by delivery."""
        for taker in self.takers.values():
            for delivery in filter(self.keeps, taker.items.values()):
                yield delivery.entries

    def done(self, session: int, thread: int, n: int) -> Entries:
        """A `task_done` ends the thread's oldest `n` tasks, or else the session's. (One for another session's task
        cannot be attributed, and only lowers the queue's own count.)

        It also acknowledges the thread's earlier gets. Returns the entries that were stored for the tasks.
        """
        taker = self.takers[session]
        kept: Entries = []
        if self.mode == KEEP:
            kept = taker.remove_oldest(thread, n)
        else:
            for ticket in self._tickets(session, thread, is_block=False) if taker.items else ():
                self._received(taker, ticket)
            counted = min(n, taker.count)
            taker.count -= counted
            if counted < n:
                taker.remove_oldest(thread, n - counted)
        self._drop_if_empty(session)
        return kept

    def end_block(self, session: int, block: int) -> Entries:
        """Removes and returns the entries of the `with task()` block that has this token."""
        tickets = self._tickets(session, block, is_block=True)
        return concatenate([self._remove(session, ticket).entries for ticket in tickets])

    def taken_back(self, session: int, call_slot: int) -> Delivery | None:
        """Undoes the get of that call slot. Returns its delivery, unless that has arrived."""
        ticket = self._unacknowledged(session, call_slot)
        return self._remove(session, ticket) if ticket else None

    def take_back_latest(self, session: int, thread: int) -> Entries:
        """Removes and returns the entries of the thread's latest get outside a block."""
        tickets = self._tickets(session, thread, is_block=False)
        return self._remove(session, tickets[-1]).entries if tickets else []

    def ended(self, session: int) -> tuple[list[Delivery], int]:
        """Removes a session. Returns its deliveries in their order, and the number of lost tasks."""
        taker = self.takers.pop(session, None)
        if taker is None:
            return [], 0
        for delivery in taker.items.values():
            self._count_block(delivery, -1)
        return list(taker.items.values()), taker.count

    def _drop_if_empty(self, session: int) -> None:
        if not (self.takers[session].count or self.takers[session].items):
            del self.takers[session]

    def dump_rows(self) -> list[tuple[Any, ...]]:
        """(session, count) of each taker, followed by (session, ticket, call slot, thread, entry, unacknowledged) of
        each entry. The rows of a block have one more field.
        """
        rows: list[tuple[Any, ...]] = []
        for session, taker in self.takers.items():
            rows.append((session, taker.count))
            for ticket, one in taker.items.items():
                flags = (not one.has_arrived, True) if one.is_block else (not one.has_arrived,)
                rows += [(session, ticket, one.call_slot, one.thread, entry[ROW], *flags) for entry in one.entries]
        return rows

    def load_row(self, row: tuple[Any, ...]) -> None:
        """The inverse of `dump_rows`, row by row."""
        if len(row) == 2:
            session, count = row
            self.takers[session] = _Taker()
            self.takers[session].count = count
            return
        session, ticket, call_slot, thread, (priority, serial, item), unacknowledged, *is_block = row
        taker = self.takers[session]
        if ticket not in taker.items:
            taker.add(ticket, Delivery(call_slot, thread, [], bool(is_block), not unacknowledged))
        entries = taker.items[ticket].entries
        assert isinstance(entries, list)
        entries.append((priority, serial, item, 0))
        self.in_blocks += bool(is_block)

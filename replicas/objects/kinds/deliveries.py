# SPDX-License-Identifier: Apache-2.0
"""The items that a queue has delivered, by session: those not yet acknowledged, and the tasks that are not done.

A delivered item passes through two stages. *Unacknowledged*: the answer may never have reached the client, so in every
kind of queue the item goes back to the head if the session ends. *Taken*: the client has it and works on it. Taken
items are only counted, unless the queue redelivers; then they are stored until their `task_done`.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from replicas.objects.kinds.stores import ROW, Entry

__all__ = ["Deliveries"]

FORGET: Final = "forget"
"""The modes say what is stored of an acknowledged item. SimpleQueue: nothing."""
COUNT: Final = "count"
"""Queue: only a count."""
KEEP: Final = "keep"
"""Queue(redeliver=True): the item itself."""


class _Taker:
    """The deliveries to one session."""

    __slots__ = ("call_slots", "count", "items", "threads")

    def __init__(self) -> None:
        # Invariants: call_slots holds the unacknowledged ones among items. threads orders the tickets of items by
        # thread. count is 0 unless COUNT.
        self.count = 0
        self.items: OrderedDict[int, tuple[int, int, Any]] = OrderedDict()
        """ticket -> (call_slot, thread, entry), in the order they were handed out."""
        self.call_slots: dict[int, int] = {}
        self.threads: dict[int, OrderedDict[int, None]] = {}

    def add(self, ticket: int, call_slot: int, thread: int, entry: Any) -> None:
        self.items[ticket] = (call_slot, thread, entry)
        self.threads.setdefault(thread, OrderedDict())[ticket] = None

    def remove(self, ticket: int) -> Any:
        call_slot, thread, entry = self.items.pop(ticket)
        of_thread = self.threads[thread]
        del of_thread[ticket]
        if not of_thread:
            del self.threads[thread]
        if self.call_slots.get(call_slot) == ticket:
            del self.call_slots[call_slot]
        return entry

    def oldest(self) -> list[int]:
        """The ticket of the oldest item that the client may have, as a list of at most one. It cannot have a large item
        that it is still fetching, whose call slot is negative.
        """
        tickets = (
            ticket
            for ticket, (call_slot, _, _) in self.items.items()
            if call_slot >= 0 or call_slot not in self.call_slots
        )
        return list(islice(tickets, 1))

    @property
    def is_empty(self) -> bool:
        return not self.count and not self.items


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

    def __contains__(self, session: int) -> bool:
        return session in self.takers

    def handed(self, session: int, call_slot: int, thread: int, entry: Any) -> None:
        """Records that `entry` answers the get of this call slot."""
        taker = self.takers.get(session)
        if taker is None:
            taker = self.takers[session] = _Taker()
        self.ticket += 1
        assert call_slot not in taker.call_slots, "a call slot's next call acknowledges its answer"
        taker.add(self.ticket, call_slot, thread, entry)
        taker.call_slots[call_slot] = self.ticket

    def acknowledged(self, session: int, call_slot: int) -> None:
        """The answer of that call slot has arrived."""
        taker = self.takers.get(session)
        if taker is not None and call_slot in taker.call_slots:
            self._received(taker, taker.call_slots[call_slot])
            self._drop_if_empty(session, taker)

    def _received(self, taker: _Taker, ticket: int) -> None:
        call_slot = taker.items[ticket][0]
        if self.mode == KEEP:
            del taker.call_slots[call_slot]
            return
        taker.remove(ticket)
        if self.mode == COUNT:
            taker.count += 1

    def kept(self) -> Iterator[Entry]:
        """The entries that are stored until their tasks are done."""
        if self.mode == KEEP:
            for taker in self.takers.values():
                for _, _, entry in taker.items.values():
                    yield entry

    def done(self, session: int, thread: int) -> list[Entry]:
        """A `task_done` ends the thread's oldest task, or else the session's. (One for another session's task cannot be
        attributed, and only lowers the queue's own count.)

        It also acknowledges the thread's earlier gets. Returns the entries that were stored for the task.
        """
        taker = self.takers.get(session)
        kept: list[Entry] = []
        if taker is None:
            return kept
        if self.mode == KEEP:
            kept += map(taker.remove, list(islice(taker.threads.get(thread, ()), 1)) or taker.oldest())
        else:
            for ticket in list(taker.threads.get(thread, ())):
                self._received(taker, ticket)
            if taker.count:
                taker.count -= 1
            else:
                for ticket in taker.oldest():
                    taker.remove(ticket)
        self._drop_if_empty(session, taker)
        return kept

    def taken_back(self, session: int, call_slot: int) -> list[Any]:
        """Undoes the get of that call slot. Returns its entry, as a list of at most one."""
        taker = self.takers.get(session)
        if taker is None or call_slot not in taker.call_slots:
            return []
        entry = taker.remove(taker.call_slots[call_slot])
        self._drop_if_empty(session, taker)
        return [entry]

    def ended(self, session: int) -> tuple[list[Any], int]:
        """Removes a session. Returns the entries to requeue, in the order of delivery, and the number of lost tasks."""
        taker = self.takers.pop(session, None)
        if taker is None:
            return [], 0
        return [entry for _, _, entry in taker.items.values()], taker.count

    def _drop_if_empty(self, session: int, taker: _Taker) -> None:
        if taker.is_empty:
            del self.takers[session]

    def dump_rows(self) -> list[tuple[Any, ...]]:
        """(session, count) of each taker, followed by (session, ticket, call slot, thread, entry, unacknowledged)."""
        rows: list[tuple[Any, ...]] = []
        for session, taker in self.takers.items():
            rows.append((session, taker.count))
            rows.extend(
                (session, ticket, call_slot, thread, entry[ROW], taker.call_slots.get(call_slot) == ticket)
                for ticket, (call_slot, thread, entry) in taker.items.items()
            )
        return rows

    def load_row(self, row: tuple[Any, ...]) -> None:
        """The inverse of `dump_rows`, row by row."""
        if len(row) == 2:
            session, count = row
            self.takers[session] = _Taker()
            self.takers[session].count = count
            return
        session, ticket, call_slot, thread, entry, unacknowledged = row
        self.takers[session].add(ticket, call_slot, thread, (*entry, 0))
        if unacknowledged:
            self.takers[session].call_slots[call_slot] = ticket

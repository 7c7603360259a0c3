# SPDX-License-Identifier: Apache-2.0
"""What a queue has handed out and to whom: the answers that may not have arrived, and the tasks that are not done.

A getter's item passes through two stages. *Unacknowledged*: the answer may never have reached the client, so the item
goes back to the head if the session ends, whatever the queue is. *Taken*: the client has it and is at work. Of taken
items only a count is kept, unless the queue redelivers; then the items are kept until their `task_done`.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from replicas.objects.stores import ROW, Entry

__all__ = ["Deliveries"]

FORGET: Final = "forget"
"""What becomes of an acknowledged item. SimpleQueue: nothing is kept."""
COUNT: Final = "count"
"""Queue: that one more is taken."""
KEEP: Final = "keep"
"""Queue(redeliver=True): the item itself."""


class _Taker:
    """What one session was handed."""

    __slots__ = ("call_slots", "count", "items", "threads")

    def __init__(self) -> None:
        # Invariants: call slots holds the unacknowledged ones among items. threads orders the tickets of items by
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
        """The ticket of the oldest that the client may have, as a list of at most one. It cannot have a large item that
        it is still fetching, which is on a call slot below 0.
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
        """`entry` is the answer to a get of this call slot."""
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
            self._tidy(session, taker)

    def _received(self, taker: _Taker, ticket: int) -> None:
        call_slot = taker.items[ticket][0]
        if self.mode == KEEP:
            del taker.call_slots[call_slot]
            return
        taker.remove(ticket)
        if self.mode == COUNT:
            taker.count += 1

    def kept(self) -> Iterator[Entry]:
        """What is held until its task is done."""
        if self.mode == KEEP:
            for taker in self.takers.values():
                for _, _, entry in taker.items.values():
                    yield entry

    def done(self, session: int, thread: int) -> list[Entry]:
        """A `task_done`: of the thread's oldest task, else of the session's. (Of another session's task nobody knows
        which it is; the queue's own count is all that tells of it.)

        Whoever says so has received what its earlier gets gave. Returns what was kept for it until now.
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
        self._tidy(session, taker)
        return kept

    def taken_back(self, session: int, call_slot: int) -> list[Any]:
        """The caller of that call slot has gone before it took its item: the item, as a list of at most one."""
        taker = self.takers.get(session)
        if taker is None or call_slot not in taker.call_slots:
            return []
        entry = taker.remove(taker.call_slots[call_slot])
        self._tidy(session, taker)
        return [entry]

    def ended(self, session: int) -> tuple[list[Any], int]:
        """The session has ended: what goes back to the head, in the order it was handed out, and how many tasks are
        lost.
        """
        taker = self.takers.pop(session, None)
        if taker is None:
            return [], 0
        return [entry for _, _, entry in taker.items.values()], taker.count

    def _tidy(self, session: int, taker: _Taker) -> None:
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

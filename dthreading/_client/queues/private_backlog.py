# SPDX-License-Identifier: Apache-2.0
"""The *backlog* of a private queue: the items that are delayed, or that open `with task()` blocks have taken.

The queues for threads and for asyncio store their ready items in different ways. Each has a subclass of `LocalBacklog`,
which decides when an item enters that storage, and follows the same rules as the group.

An *entry* is an item as its queue stores it. An entry *comes back*, or *returns*, when its block fails. The number of
its returns determines its retry delay. If the queue has no retry delay, an entry that keeps failing waits for a
*backoff* instead. Unlike a delayed entry, it counts as queued meanwhile, and a getter that would otherwise raise
`Empty` receives it early. `BACKOFF_FAILURES` gives the reasons.

Invariant: each entry is in exactly one place, even after a KeyboardInterrupt. In `add(entry); del entries[0]`, a signal
handler could raise when `add` returns, and the entry would be in both places. So such calls are written as
`for _ in map(add, [entry]): del entries[0]`. CPython runs no signal handler between the step of an iterator and the
body of its loop.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from heapq import heappop, heappush
from itertools import count, zip_longest
from typing import Any, Final, NamedTuple

from dthreading._client.queues.arguments import RetryDelays
from dthreading._client.queues.subclass_context import contexts
from dthreading._client.queues.tasks import Block, entered_blocks, refuse_task_done
from dthreading._system.os_calls import monotonic
from dthreading.wire.kinds.queue_rules import BACKOFF_FAILURES, backoff_us, retry_delay_us

RELEASE_MAX: Final = 2048
"""The most delayed entries that one call moves into the queue. Other callers wait meanwhile, for some milliseconds."""

WAIT_MAX_S: Final = 24 * 3600.0
"""A longer wait is made in several parts, so that no timer overflows."""

type LocalEntry = Any
"""The program's item, which a PriorityQueue of threads stores as (priority, serial, item)."""

serials: Final = count()
"""The source of serial numbers, which keep entries of equal time or priority in arrival order."""


class Unplaceable(Exception):
    """A queue's storage has refused a delayed or returned entry, usually because it cannot be compared."""


class _DelayedRow(NamedTuple):
    """A delayed entry. Rows sort by their time and then their unique serial, so entries are never compared."""

    due_s: float
    serial: int
    entries: list[LocalEntry]
    """A list of just the entry. It is emptied as the entry is queued, so that an interrupt cannot duplicate it."""
    times_returned: int
    """How often the entry has come back."""
    is_backoff: bool = False


class DelayedEntry(NamedTuple):
    """An entry, and when it is due by the monotonic clock."""

    due_s: float
    entry: LocalEntry


class _Returned(NamedTuple):
    """A queued entry that has come back."""

    entry: LocalEntry
    """The entry is stored only so that no other object can get its id."""
    counts: list[int]
    """How often it has come back. The same object may be queued several times, and has a number for each time."""


class LocalBacklog:
    """The entries of a queue that are delayed or in open blocks. A subclass stores the rest, and wakes the getters."""

    def __init__(self, retry_delays: RetryDelays) -> None:
        self.retry_delays = retry_delays
        self.unplaceable: deque[LocalEntry] = deque()
        """The entries that the storage has refused (see `Unplaceable`). They are delivered when there are no others."""
        self.delayed: list[_DelayedRow] = []
        """A heap of the delayed entries. Getters wake when its first entry is due, so nothing polls."""
        self.backoffs = 0
        """How many of the `delayed` entries are in their backoff, and so count as queued."""
        self.blocks: dict[Block, list[LocalEntry]] = {}
        """The entries that each open block has taken."""
        self.returned_by_id: dict[int, _Returned] = {}
        """The queued entries that have come back, by id, since an item need not be hashable."""
        self._block_returns: dict[Block, list[int]] = {}
        """How often each entry of a block had come back before the block took it, in the order of its entries."""
        self.discards_returns = False
        """Whether entries that would come back are discarded, as they are after an immediate shutdown."""

    def _insertion_points(self, *, is_new: bool) -> tuple[Callable[[LocalEntry], object], deque[LocalEntry]]:
        """Returns the function that queues an entry, and the deque for entries that must go behind all others.

        `is_new` is False for an entry that comes back, which normally goes to the head of the queue. The function
        either queues the entry, or raises `Unplaceable` and leaves it out.
        """
        raise NotImplementedError

    def _wake_getters(self, n: int) -> None:
        """Wakes up to `n` getters, because that many entries are about to be queued."""
        raise NotImplementedError

    def _reschedule(self) -> None:
        """Makes the getters recompute their timeouts, because a new entry will be due before all others."""
        raise NotImplementedError

    def finish(self, n: int) -> None:
        """Marks `n` tasks as done."""
        raise NotImplementedError

    # --- blocks

    def check_task_done(self, n: int, unfinished: int, size: int, caller: int) -> None:
        """Raises ValueError if `task_done(n)` is one too many, or would count an item of a block.

        `unfinished` and `size` count the queue's tasks and its ready entries. `caller` is the caller's token.
        """
        outside_blocks = unfinished - sum(map(len, self.blocks.values()))
        if outside_blocks <= size + len(self.delayed):  # every item that was taken is in a block
            refuse_task_done(self.blocks, caller)
        if n > outside_blocks:
            raise ValueError("task_done() called too many times")

    def expects_items(self) -> bool:
        """Returns whether a getter must still wait after a shutdown, because an entry is delayed or may come back.

        Blocks do not count if the caller is inside one, or a subclass's `get` is taking items for one, since it could
        wait for itself.
        """
        if self.delayed:
            return True
        own = [*entered_blocks(), *(context.block for context in contexts.get() if context.queue is not None)]
        if self.discards_returns or any(block in self.blocks for block in own):
            return False
        return any(self.blocks.values())

    def note_taken(self, entries: list[LocalEntry], block: Block | None) -> None:
        """Removes entries that were just taken from `returned_by_id`. A block keeps their numbers of returns."""
        for entry in entries:
            times = self._pop_returns(entry)
            if block is not None:
                self._block_returns.setdefault(block, []).append(times)

    def attempt(self) -> int | None:
        """Returns which delivery the caller's innermost block of this queue has, or None outside such a block."""
        for block in reversed(entered_blocks()):
            if block in self.blocks:
                return 1 + max(self._block_returns.get(block, ()), default=0)
        return None

    def _pop_returns(self, entry: LocalEntry) -> int:
        """Forgets how often the entry has come back, and returns that number."""
        returned = self.returned_by_id.get(id(entry))
        if returned is None:
            return 0
        times = returned.counts.pop() if returned.counts else 0  # an interrupt may have left the list empty
        if not returned.counts:
            self.returned_by_id.pop(id(entry), None)
        return times

    def end_block(self, block: Block, *, is_done: bool) -> None:
        """Ends the tasks of a block, or takes its entries back."""
        taken = self.blocks.get(block, [])
        if is_done:
            self.finish(len(taken))
            taken.clear()
        else:
            earlier = self._block_returns.get(block, ())  # empty, unless an entry had come back before
            returns = [times + 1 for _, times in zip_longest(taken, earlier, fillvalue=0)]
            self._retry(taken, returns)
        self.blocks.pop(block, None)
        self._block_returns.pop(block, None)

    def take_back(self, entries: list[LocalEntry]) -> None:
        """Moves the entries of an interrupted get from the list back to the queue, where they are available at once."""
        self._discard_after_shutdown(entries)
        self._place(entries, [0] * len(entries), is_new=False)

    def _retry(self, entries: list[LocalEntry], returns: list[int]) -> None:
        """Takes back the entries of a failed block, after any retry delay. `returns` counts each one's returns."""
        self._discard_after_shutdown(entries)
        first_s, longest_s = self.retry_delays
        for index in reversed(range(len(entries))):
            times = returns[index]
            if first_s:
                delay_us = retry_delay_us(next(serials), times, first_s, longest_s)  # the serial determines the jitter
            elif first_s is None and times >= BACKOFF_FAILURES:
                delay_us = backoff_us(next(serials), times, longest_s)
            else:
                continue
            row = self.prepare_row(entries[index], delay_us, times)._replace(is_backoff=not first_s)
            # No signal handler runs between map() and this body, so the entry is never in both places.
            for _ in map(heappush, [self.delayed], [row]):  # noqa: B912
                del entries[index], returns[index]
                self.backoffs += row.is_backoff
        self._place(entries, returns, is_new=False)

    def _discard_after_shutdown(self, entries: list[LocalEntry]) -> None:
        if self.discards_returns:
            self.finish(len(entries))
            entries.clear()

    def _place(self, entries: list[LocalEntry], returns: Sequence[int], *, is_new: bool) -> None:
        """Moves entries from the list to the queue; to its tail if they are unplaceable.

        `returns[i]` is the number of times that `entries[i]` has come back. `is_new` is as for `_insertion_points`.
        """
        add, tail = self._insertion_points(is_new=is_new)
        self._wake_getters(len(entries))
        # Backwards, so that entries which go to the head keep their order, and a deletion shifts none still to come.
        for index in reversed(range(len(entries))):
            entry = entries[index]
            if returns[index]:
                returned = self.returned_by_id.setdefault(id(entry), _Returned(entry, []))
                returned.counts.append(returns[index])
            with suppress(Unplaceable):  # the entry stays in `entries`, and goes to the tail
                for _ in map(add, (entry,)):  # the entry is never in both places
                    del entries[index]
        tail += entries
        entries.clear()

    # --- delays

    def prepare_row(self, entry: LocalEntry, delay_us: int, times_returned: int = 0) -> _DelayedRow:
        """Makes the row that the caller then pushes onto `delayed`, and reschedules the getters if it will be first."""
        due_s = monotonic() + delay_us / 1e6
        if not self.delayed or due_s < self.delayed[0].due_s:
            self._reschedule()
        return _DelayedRow(due_s, next(serials), [entry], times_returned)

    def is_due(self) -> bool:
        """Whether the first delayed entry is due."""
        return bool(self.delayed) and self.delayed[0].due_s <= monotonic()

    def queue_due_entries(self, max_entries: int = RELEASE_MAX) -> None:
        """Queues the delayed entries that are due, as if they had been put, or had come back, at this moment."""
        for _ in range(max_entries):
            if not self.is_due():
                return
            row = self.delayed[0]
            try:
                self._place(row.entries, [row.times_returned], is_new=row.times_returned == 0)
            finally:
                if not row.entries:  # else an interrupt came first, and the row is still needed
                    self.backoffs -= row.is_backoff
                    heappop(self.delayed)

    def end_backoff(self) -> bool:
        """Queues the entry whose backoff ends first, and returns True. Returns False if no entry is in its backoff."""
        if not self.backoffs:
            return False
        rows = self.delayed
        if not rows[0].is_backoff:
            rows.sort()  # a sorted list is a heap, and stays one when a row moves to its front
        index = next(index for index, row in enumerate(rows) if row.is_backoff)
        rows[: index + 1] = rows[index]._replace(due_s=-math.inf), *rows[:index]
        self.queue_due_entries(1)
        return True

    def in_backoff(self) -> list[LocalEntry]:
        """Returns the entries that are in their backoff, the earliest first."""
        rows = sorted(self.delayed) if self.backoffs else []
        return [entry for row in rows if row.is_backoff for entry in row.entries]

    def until_due(self, timeout: float | None) -> float | None:
        """Returns the timeout for a wait that must also end when the first delayed entry is due. It may be negative."""
        if self.delayed:
            return min(self.delayed[0].due_s - monotonic(), timeout or WAIT_MAX_S)
        return timeout

    def delayed_in_order(self) -> list[DelayedEntry]:
        """Returns the delayed entries with their due times, the earliest first. Those in their backoff are left out."""
        rows = [row for row in sorted(self.delayed) if row.entries and not row.is_backoff]
        return [DelayedEntry(row.due_s, row.entries[0]) for row in rows]

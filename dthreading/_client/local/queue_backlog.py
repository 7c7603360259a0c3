# SPDX-License-Identifier: Apache-2.0
"""What a private queue of threads or tasks has beside its waiting items: delayed ones, and those of open blocks.

An *entry* is an item as its queue stores it. It is always either in the queue or in the list of whoever has taken it:
no interrupt can come between a call that `map` makes and the body of its `for` loop (see `interpreter`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from heapq import heappop, heappush
from itertools import count, zip_longest
from typing import Any, Final, TypeAlias

from dthreading._client.primitives.queue_tasks import Block, entered_blocks, refuse_task_done
from dthreading._system.os_calls import monotonic
from dthreading.wire.kinds.deliveries import RETURNS_TO_TAIL, retry_delay_us

__all__ = ["LocalBacklog", "serials"]

RELEASE_MAX: Final = 2048
"""The most delayed entries that one call moves into the queue. Other callers wait meanwhile, for some milliseconds."""

WAIT_MAX_S: Final = 24 * 3600.0
"""A longer wait is made in several parts, so that no timer overflows."""

_Row: TypeAlias = tuple[float, int, list[Any], int]
"""(when it is due, serial, a list of the entry that is empty once that has moved on, how often it has come back)."""

serials: Final = count()
"""They order the entries of equal time or priority."""


class LocalBacklog:
    """A subclass has the waiting entries and the waiters. `retry_delays` is the result of `as_retry_delays`."""

    def __init__(self, retry_delays: tuple[Any, ...]) -> None:
        self.retry_delays = retry_delays
        self.postponed: deque[Any] = deque()
        """The tail of a queue that is not FIFO: these entries come when there are no others."""
        self.delayed: list[_Row] = []
        """A heap. Getters wake when its first entry is due, so nothing polls."""
        self.blocks: dict[Block, list[Any]] = {}
        self.returns: dict[int, tuple[Any, list[int]]] = {}
        """The waiting entries that have come back, by identity, since an item need not be hashable. An object may be
        there several times, so it has a count for each.
        """
        self._block_returns: dict[Block, list[int]] = {}
        self.discards = False
        """After an immediate shutdown, items that would come back are discarded."""

    def _ends(self, *, is_new: bool) -> tuple[Callable[[Any], object], deque[Any]]:
        """The function that adds a new entry, or else one that comes back; and the tail of the queue."""
        raise NotImplementedError

    def _wake_getters(self, n: int) -> None:
        raise NotImplementedError

    def _reschedule(self) -> None:
        """Called before an entry is delayed that is due before all others."""
        raise NotImplementedError

    def finish(self, n: int) -> None:
        """Ends `n` tasks."""
        raise NotImplementedError

    # --- blocks

    def check_task_done(self, n: int, unfinished: int, size: int, caller: int) -> None:
        """Raises if `task_done(n)` is one too many, or would count an item of a block."""
        others = unfinished - sum(map(len, self.blocks.values()))
        if others <= size + len(self.delayed):
            refuse_task_done(self.blocks, caller)
        if n > others:
            raise ValueError("task_done() called too many times")

    def expects_items(self) -> bool:
        """Whether an item may still come after a shutdown. A caller who is inside a block cannot wait for blocks."""
        if self.delayed or self.discards:
            return bool(self.delayed)
        return any(self.blocks.values()) and not any(block in self.blocks for block in entered_blocks())

    def note_taken(self, entries: list[Any], block: Block | None) -> None:
        """Takes the counts of these entries out of `returns`. A block keeps them."""
        for key in map(id, entries):
            _, counts = self.returns.get(key, (None, []))
            returns = counts.pop() if counts else 0
            if not counts:
                self.returns.pop(key, None)
            if block is not None:
                self._block_returns.setdefault(block, []).append(returns)

    def end_block(self, block: Block, *, is_done: bool) -> None:
        """Ends the tasks of a block, or takes its entries back."""
        taken = self.blocks.get(block, [])
        if is_done:
            self.finish(len(taken))
            taken.clear()
        else:
            earlier = self._block_returns.get(block, ())
            self.take_back(taken, [returns + 1 for _, returns in zip_longest(taken, earlier, fillvalue=0)])
        self.blocks.pop(block, None)
        self._block_returns.pop(block, None)

    def take_back(self, entries: list[Any], returns: Sequence[int] = ()) -> None:
        """Moves entries from the list to the queue. With `returns`, how often each has come back, they are retries."""
        if self.discards:
            self.finish(len(entries))
            entries.clear()
        while entries and returns and any(self.retry_delays[:1]):
            times = returns[len(entries) - 1]
            row = self.row(entries[-1], retry_delay_us(next(serials), times, *self.retry_delays), times)
            for _ in map(heappush, [self.delayed], [row]):
                del entries[-1]
        self._place(entries, returns or [0] * len(entries), is_new=False)

    def _place(self, entries: list[Any], returns: Sequence[int], *, is_new: bool) -> None:
        """Those that keep coming back go to the tail, and so do those that cannot be compared with the others."""
        add, tail = self._ends(is_new=is_new)
        self._wake_getters(len(entries))
        for index in reversed(range(len(entries))):
            entry = entries[index]
            if returns[index]:
                self.returns.setdefault(id(entry), (entry, []))[1].append(returns[index])
            if returns[index] < RETURNS_TO_TAIL:
                with suppress(TypeError):
                    for _ in map(add, (entry,)):
                        del entries[index]
        tail += entries
        entries.clear()

    # --- delays

    def row(self, entry: Any, delay_us: int, returns: int = 0) -> _Row:
        """What to push onto `delayed` for that entry."""
        due = monotonic() + delay_us / 1e6
        if not self.delayed or due < self.delayed[0][0]:
            self._reschedule()
        return due, next(serials), [entry], returns

    def is_due(self) -> bool:
        """Whether the first delayed entry is due."""
        return bool(self.delayed) and self.delayed[0][0] <= monotonic()

    def release(self, most: int = RELEASE_MAX) -> None:
        """Moves the entries that are due to where they would go if they were put, or came back, now."""
        while self.is_due() and (most := most - 1) >= 0:
            _, _, entries, returns = self.delayed[0]
            try:
                self._place(entries, [returns], is_new=not returns)
            finally:
                if not entries:
                    heappop(self.delayed)

    def until_due(self, timeout: float | None) -> float | None:
        """The timeout of a wait that also has to end when the first delayed entry is due."""
        return min(self.delayed[0][0] - monotonic(), timeout or WAIT_MAX_S) if self.delayed else timeout

    def delayed_in_order(self) -> list[tuple[float, Any]]:
        """Each delayed entry and when it is due, the earliest first."""
        return [(due, entry) for due, _, entries, _ in sorted(self.delayed) for entry in entries]

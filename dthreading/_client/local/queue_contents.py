# SPDX-License-Identifier: Apache-2.0
"""What a private Queue, LifoQueue or PriorityQueue of threads holds, around three monitors over one lock.

An interrupt may end a method after any call, and must leave no item behind. So waiters are notified before the change
that they wait for, and a getter passes a list that has each entry from the moment it leaves the queue.
"""

from __future__ import annotations

import operator
from bisect import bisect
from collections import deque
from heapq import heappush
from itertools import chain, islice
from queue import Empty, Full
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Monitor
from dthreading._client.local.queue_blocks import LocalBlocks
from dthreading._client.local.queue_delays import LocalDelays
from dthreading._client.primitives.answers import QueueState
from dthreading._client.primitives.arguments import as_maxsize
from dthreading._client.primitives.queue_items import Timer
from dthreading.errors import ShutDown

if TYPE_CHECKING:
    from collections.abc import Iterator

    from dthreading._client.primitives.queue_batches import Progress
    from dthreading._client.primitives.queue_tasks import Block

__all__ = ["LocalContents"]

BLOCK_MAX: Final = 1000
"""The most items in one sorted run, which bounds the cost of an insertion."""

_Entry: TypeAlias = tuple[Any, int, Any]
"""(priority, serial, item)."""


class _SortedEntries:
    """Stands in for a deque, and is ordered as in the group: by priority alone, ties in arrival order.

    Not a heap, which may first compare two items during a `get` and raise there. Here adding raises, and adds nothing.
    """

    def __init__(self) -> None:
        # Invariant: no run is empty, and all together are in order.
        self._runs: list[list[_Entry]] = []
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[_Entry]:
        return chain.from_iterable(self._runs)

    def __getitem__(self, _first: int) -> _Entry:
        return self._runs[0][0]

    def __delitem__(self, _first: int) -> None:
        del self._runs[0][0]
        self._length -= 1
        if not self._runs[0]:
            del self._runs[0]

    def append(self, entry: _Entry) -> None:
        index = max(0, bisect(self._runs, entry, key=operator.itemgetter(0)) - 1)
        run = self._runs[index] if self._runs else []
        position, is_long = bisect(run, entry), len(run) >= BLOCK_MAX
        run[position:position] = [entry]
        self._runs[index : index + 1] = [run[: BLOCK_MAX // 2], run[BLOCK_MAX // 2 :]] if is_long else [run]
        self._length += 1

    appendleft = append


class LocalContents:
    """The entries and tasks of a queue of that kind. An entry is the item itself, except in a PriorityQueue."""

    def __init__(self, kind: str, maxsize: int, retry_delays: tuple[Any, ...]) -> None:
        self.is_sorted = kind == "PriorityQueue"
        self.queue: Any = _SortedEntries() if self.is_sorted else deque()
        """The next entry is on the left."""
        self.postponed: deque[Any] = deque()
        """The tail of a queue that is not FIFO: these entries come when there are no others."""
        self.delayed, self.retry_delays = LocalDelays(), retry_delays
        self._kind = kind
        self.maxsize = maxsize
        self.unfinished = 0
        self.is_shutdown = False
        self.discards = False
        """After an immediate shutdown, items that would come back are discarded."""
        self.blocks = LocalBlocks(runtime.thread_token)
        self.make_locks()

    def make_locks(self) -> None:
        """Also called in a forked child, where another thread of the parent may have held the lock."""
        self.not_empty = Monitor()
        self.mutex = self.not_empty.lock
        self.not_full, self.all_tasks_done = Monitor(self.mutex), Monitor(self.mutex)

    @property
    def size(self) -> int:
        return len(self.queue) + len(self.postponed)

    @property
    def occupied(self) -> int:
        """How many entries count against `maxsize`: the delayed ones too."""
        return len(self.queue) + len(self.postponed) + len(self.delayed)

    def qsize(self) -> int:
        with self.not_empty:
            if self.delayed:
                self.delayed.release(self._place, len(self.delayed))
            return self.size

    @property
    def state(self) -> QueueState:
        return QueueState(self.occupied, self.maxsize, self.unfinished, self.is_shutdown)

    # --- in and out

    def put(self, entry: Any, block: bool, timeout: float | None, delay_us: int) -> None:
        with self.not_full:
            try:
                if self.is_shutdown:
                    raise ShutDown  # noqa: TRY301 - before the timeout is checked
                if self.maxsize > 0 and (self.maxsize <= self.occupied or (timeout is not None and timeout < 0)):
                    self._wait_for_room(Timer.of(block, timeout))
                self._add(entry, delay_us)
            except BaseException:
                self._pass_on_wakeup()
                raise

    def put_many(self, entries: list[Any], timer: Timer, progress: Progress, delay_us: int) -> None:
        """Puts the entries from `progress.put` on."""
        with self.not_full:
            try:
                for entry in islice(entries, progress.put, None):
                    self._wait_for_room(timer)
                    self._add(entry, delay_us)
                    progress.put += 1
            except BaseException:
                self._pass_on_wakeup()
                raise

    def get(self, taken: list[Any], block: bool, timeout: float | None) -> Any:
        """Moves the next entry into the list, and returns its item."""
        with self.not_empty:
            try:
                if self.delayed or not self.queue or (timeout is not None and timeout < 0):
                    if self.is_shutdown and self._is_drained():
                        raise ShutDown  # noqa: TRY301 - before the timeout is checked
                    self._wait_for_item(Timer.of(block, timeout))
                self.not_full.notify()
                source = self.queue or self.postponed
                entry = source[0]
                del source[0]
                taken.append(entry)
            except BaseException:
                self._pass_on_wakeup()
                raise
            if self.blocks.returns:
                self.blocks.forget(taken)
        return entry[-1] if self.is_sorted else entry

    def get_many(self, taken: list[Any], most: int, timer: Timer, block: Block | None) -> list[Any]:
        """As `get`, for up to `most` entries. Getters that have waited together get equal shares."""
        with self.not_empty:
            try:
                getters = self._wait_for_item(timer)
                source = self.queue or self.postponed
                count = min(most, len(source), -(-self.size // getters))
                self.not_full.notify(count)
                if block is not None:
                    taken = self.blocks.open[block] = []
                for _ in range(count):
                    entry = source[0]
                    del source[0]
                    taken.append(entry)
            except BaseException:
                self._pass_on_wakeup()
                raise
            if block is None:
                self.blocks.forget(taken)
            return self.items_of(taken)

    def items_of(self, entries: list[Any]) -> list[Any]:
        return [item for _, _, item in entries] if self.is_sorted else entries.copy()

    def _add(self, entry: Any, delay_us: int) -> None:
        if delay_us:
            for _ in map(heappush, [self.delayed], [self.delayed.row(entry, delay_us, self.not_empty.notify_all)]):
                self.unfinished += 1
                return
        if self.delayed:
            self.delayed.release(self._place)
        self.not_empty.notify()
        for _ in map(self.queue.appendleft if self._kind == "LifoQueue" else self.queue.append, (entry,)):
            self.unfinished += 1
            return

    def _place(self, entries: list[Any], is_back: bool) -> None:
        """Moves entries from the list to where they go if they come back now, or else if they are put now."""
        self.not_empty.notify(len(entries))
        add = self.queue.appendleft if is_back or self._kind == "LifoQueue" else self.queue.append
        self.blocks.put_back(entries, add, self.queue if self._kind == "Queue" else self.postponed)

    def _wait_for_room(self, timer: Timer) -> None:
        while not self.is_shutdown:
            if not 0 < self.maxsize <= self.occupied:
                return
            if timer.is_over:
                raise Full
            self.not_full.wait(timer.left())
        raise ShutDown

    def _wait_for_item(self, timer: Timer) -> int:
        """Returns how many getters have waited together."""
        getters = 1
        while True:
            if self.delayed:
                self.delayed.release(self._place)
            if self.size:
                return getters
            if self.is_shutdown and self._is_drained():
                raise ShutDown
            if timer.is_over:
                raise Empty
            self.not_empty.wait(self.delayed.shorten(timer.left()))
            getters = 1 + self.not_empty.waiting

    def _is_drained(self) -> bool:
        return not self.occupied and (self.discards or not self.blocks.may_return())

    def _pass_on_wakeup(self) -> None:
        """For a caller that raises, and may have been woken for an item or a place that it has not used."""
        if self.size:
            self.not_empty.notify()
        if self.size < self.maxsize:
            self.not_full.notify()

    # --- tasks

    def task_done(self, n: int) -> None:
        with self.all_tasks_done:
            if self.blocks.open or n > self.unfinished:
                self.blocks.check_task_done(n, self.unfinished, self.occupied)
            self._finish(n)

    def put_back(self, taken: list[Any]) -> None:
        """Returns the entries of a get that was interrupted."""
        with self.all_tasks_done:
            self._end(taken, is_done=False)

    def end_block(self, block: Block, *, is_done: bool) -> None:
        """Ends the tasks of a block, or puts its entries back."""
        with self.all_tasks_done:
            taken = self.blocks.open.get(block, [])
            if self.is_shutdown:
                self.not_empty.notify_all()
            if not is_done:
                self.blocks.count_returns(taken)
                if not self.discards:
                    self.delayed.add_retries(
                        taken, self.blocks.returns_of, self.retry_delays, self.not_empty.notify_all
                    )
            self._end(taken, is_done=is_done)
            self.blocks.open.pop(block, None)

    def _end(self, taken: list[Any], *, is_done: bool) -> None:
        if is_done or self.discards:
            self.blocks.forget(taken)
            self._finish(len(taken))
            taken.clear()
        else:
            self._place(taken, is_back=True)

    def _finish(self, n: int) -> None:
        left = max(0, self.unfinished - n)
        if not left:
            self.all_tasks_done.notify_all()
        self.unfinished = left

    def join(self) -> None:
        with self.all_tasks_done:
            while self.unfinished:
                self.all_tasks_done.wait()

    # --- the rest

    def resize(self, maxsize: float) -> None:
        with self.not_full:
            self.not_full.notify_all()
            self.maxsize = as_maxsize(maxsize)

    def peek(self, most: int) -> list[Any]:
        with self.not_empty:
            self.delayed.release(self._place, len(self.delayed))
            return self.items_of(list(islice(chain(self.queue, self.postponed), most)))

    def clear(self) -> int:
        with self.all_tasks_done:
            self.not_empty.notify_all()
            self.not_full.notify_all()
            return self._discard(discards=self.discards)

    def _discard(self, *, discards: bool) -> int:
        count, empty, postponed, delayed = self.occupied, type(self.queue)(), deque[Any](), LocalDelays()
        self.blocks.keep_returns_of_blocks()
        self._finish(count)
        self.queue, self.postponed, self.delayed, self.discards = empty, postponed, delayed, discards
        return count

    def shutdown(self, immediate: bool) -> None:
        with self.all_tasks_done:
            self.not_empty.notify_all()
            self.not_full.notify_all()
            if immediate:
                self._discard(discards=True)
            self.is_shutdown = True

# SPDX-License-Identifier: Apache-2.0
"""What a private Queue, LifoQueue or PriorityQueue of threads holds, around three monitors over one lock.

An interrupt may end a method after any call, and must leave no item behind. So waiters are notified before the change
that they wait for, and a getter passes a list that has each entry from the moment it leaves the queue.
"""

from __future__ import annotations

import operator
from bisect import bisect
from collections import deque
from collections.abc import Callable, Iterator
from heapq import heappush
from itertools import chain, islice
from queue import Empty, Full
from typing import Any, Final, TypeAlias

from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Monitor
from dthreading._client.local.queue_backlog import LocalBacklog
from dthreading._client.primitives.answers import QueueState
from dthreading._client.primitives.arguments import as_maxsize
from dthreading._client.primitives.queue_batches import Progress
from dthreading._client.primitives.queue_items import Timer
from dthreading._client.primitives.queue_tasks import Block
from dthreading.errors import ShutDown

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


class LocalContents(LocalBacklog):
    """The entries and tasks of a queue of that kind. An entry is the item itself, except in a PriorityQueue."""

    def __init__(self, kind: str, maxsize: int, retry_delays: tuple[Any, ...]) -> None:
        super().__init__(retry_delays)
        self.is_sorted = kind == "PriorityQueue"
        self.queue: Any = _SortedEntries() if self.is_sorted else deque()
        """The next entry is on the left."""
        self._kind = kind
        self.maxsize = maxsize
        self.unfinished = 0
        self.is_shutdown = False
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
                self.release(len(self.delayed))
            return self.size

    def state(self) -> QueueState:
        with self.all_tasks_done:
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
                    self._wait_for_room(timer, takes_turns=True)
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
                    if self._is_drained():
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
            if self.returns:
                self.note_taken(taken, None)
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
                    taken = self.blocks[block] = []
                for _ in range(count):
                    entry = source[0]
                    del source[0]
                    taken.append(entry)
            except BaseException:
                self._pass_on_wakeup()
                raise
            if self.returns:
                self.note_taken(taken, block)
            return self.items_of(taken)

    def items_of(self, entries: list[Any]) -> list[Any]:
        return [item for _, _, item in entries] if self.is_sorted else entries.copy()

    def _add(self, entry: Any, delay_us: int) -> None:
        if delay_us:
            for _ in map(heappush, [self.delayed], [self.row(entry, delay_us)]):
                self.unfinished += 1
                return
        if self.delayed:
            self.release()
        self.not_empty.notify()
        for _ in map(self.queue.appendleft if self._kind == "LifoQueue" else self.queue.append, (entry,)):
            self.unfinished += 1
            return

    def _ends(self, *, is_new: bool) -> tuple[Callable[[Any], object], deque[Any]]:
        add = self.queue.append if is_new and self._kind != "LifoQueue" else self.queue.appendleft
        return add, self.queue if self._kind == "Queue" else self.postponed

    def _wake_getters(self, n: int) -> None:
        self.not_empty.notify(n)

    def _reschedule(self) -> None:
        self.not_empty.notify_all()

    def _wait_for_room(self, timer: Timer, *, takes_turns: bool = False) -> None:
        """A putter that `takes_turns` leaves a place for each one that was woken and has yet to run."""
        while not self.is_shutdown:
            woken = self._woken_putters() if takes_turns and self.maxsize > 0 and not timer.is_over else 0
            if not 0 < self.maxsize <= self.occupied + woken:
                return
            if timer.is_over and not woken:
                raise Full
            self.not_full.wait(timer.left())
        raise ShutDown

    def _woken_putters(self) -> int:
        return self.not_full.waiting - len(self.not_full._waiters)  # noqa: SLF001 - those that are not notified yet

    def _wait_for_item(self, timer: Timer) -> int:
        """Returns how many getters have waited together."""
        getters = 1
        while True:
            if self.delayed:
                self.release()
            if self.size:
                return getters
            if self._is_drained():
                raise ShutDown
            if timer.is_over:
                raise Empty
            self.not_empty.wait(self.until_due(timer.left()))
            getters = 1 + self.not_empty.waiting

    def _is_drained(self) -> bool:
        return self.is_shutdown and not self.size and not self.expects_items()

    def _pass_on_wakeup(self) -> None:
        """For a caller that raises, and may have been woken for an item or a place that it has not used."""
        if self.size:
            self.not_empty.notify()
        if self.size < self.maxsize:
            self.not_full.notify()

    # --- tasks

    def task_done(self, n: int) -> None:
        with self.all_tasks_done:
            if self.blocks or n > self.unfinished:
                self.check_task_done(n, self.unfinished, self.size, runtime.thread_token())
            self.finish(n)

    def put_back(self, taken: list[Any]) -> None:
        """Returns the entries of a get that was interrupted."""
        with self.all_tasks_done:
            self.take_back(taken)

    def end_block(self, block: Block, *, is_done: bool) -> None:
        with self.all_tasks_done:
            if self.is_shutdown:
                self.not_empty.notify_all()
            super().end_block(block, is_done=is_done)

    def finish(self, n: int) -> None:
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
            self.release(len(self.delayed))
            return self.items_of(list(islice(chain(self.queue, self.postponed), most)))

    def clear(self, *, shuts_down: bool = False) -> int:
        """Discards the waiting and the delayed entries. Returns how many."""
        with self.all_tasks_done:
            self.not_empty.notify_all()
            self.not_full.notify_all()
            count, queue, postponed = self.occupied, type(self.queue)(), deque[Any]()
            self.finish(count)
            self.queue, self.postponed, self.delayed, self.returns = queue, postponed, [], {}
            if shuts_down:
                self.is_shutdown = self.discards = True
            return count

    def shutdown(self, immediate: bool) -> None:
        if immediate:
            self.clear(shuts_down=True)
        with self.all_tasks_done:
            self.not_empty.notify_all()
            self.not_full.notify_all()
            self.is_shutdown = True

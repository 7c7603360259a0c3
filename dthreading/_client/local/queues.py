# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue and PriorityQueue while local: the standard library's, around three monitors over one lock.

A move has to send every item, so it serializes all of them first: if one fails, nothing has changed. Unfinished tasks
are taken in the group as well, since their `task_done` will go there.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import operator
import queue
from bisect import bisect, insort
from collections import deque
from functools import partial
from itertools import count, islice
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeAlias

from dthreading._client.calls import runtime
from dthreading._client.connection.unused_objects import is_collecting
from dthreading._client.local.monitor import Monitor, Moved, moved_to
from dthreading._client.local.on_demand import SharedOnDemand
from dthreading._client.local.returns import Returns, Taken
from dthreading._client.primitives import queue_batches, queue_items, queue_tasks
from dthreading._client.primitives.answers import QueueState
from dthreading._client.primitives.arguments import as_maxsize
from dthreading._client.primitives.queue_batches import Progress
from dthreading._client.primitives.queue_items import Timer
from dthreading._client.primitives.queues import LifoQueue, PriorityQueue, Queue
from dthreading._client.session.calls import CHANGE, PUT_NOWAIT
from dthreading.errors import ShutDown
from dthreading.wire.values import encode_item

if TYPE_CHECKING:
    from dthreading._client.primitives.queue_tasks import Block

__all__ = ["FifoOrder", "LifoOrder", "MonitoredQueue", "SmallestFirst"]

TAKEN_MAX: Final = 100
"""The most gets whose tasks move, at two calls each, if `task_done` was never called. Most programs never call it, so
every item that ever passed counts as unfinished. `join` blocks for ever either way.
"""

BLOCK_MAX: Final = 1000
"""The most items in one sorted run, which bounds the cost of an insertion."""

_LOCKS: Final = ("mutex", "not_empty", "not_full", "all_tasks_done")

_Entry: TypeAlias = tuple[Any, int, Any]
"""(priority, serial, item)."""


class FifoOrder(queue.Queue[Any]):
    """`queue.Queue` with monitors, and with `shutdown` on every version of Python."""

    def __init__(self, maxsize: int) -> None:
        super().__init__(maxsize)
        self.not_empty: Monitor = Monitor(self.mutex)
        self.not_full: Monitor = Monitor(self.mutex)
        self.all_tasks_done: Monitor = Monitor(self.mutex)
        self.is_shutdown = False
        self.has_done = False
        """`task_done` was called."""
        self.largest_get = 1
        """The most items that one call has taken outside a block."""
        self.discards = False
        """After an immediate shutdown, items that would come back are discarded."""
        self.blocks: dict[Block, list[Taken]] = {}
        """The open `with task()` blocks."""
        self.returns = Returns()

    def put_many(self, entries: list[Any], timer: Timer, progress: Progress) -> None:
        """Puts the entries from `progress.put` on."""
        with self.not_full:
            for entry in islice(entries, progress.put, None):
                while 0 < self.maxsize <= self._qsize():
                    if timer.is_over:
                        raise queue.Full
                    self.not_full.wait(timer.left())
                self._put(entry)
                self.unfinished_tasks += 1
                progress.put += 1
                self.not_empty.notify()

    def get_many(self, most: int, timer: Timer, block: Block | None) -> list[Any]:
        """Waits for one item, and returns up to `most`. Getters that have waited together get equal shares."""
        with self.not_empty:
            getters = 1
            while not self._qsize():
                if timer.is_over:
                    raise queue.Empty
                self.not_empty.wait(timer.left())
                getters = 1 + self.not_empty.waiting
            entries = [self._take() for _ in range(min(most, -(-self._qsize() // getters)))]
            if block is not None:
                self.blocks[block] = self.returns.take(entries, are_last=not self._qsize())
            else:
                self.largest_get = max(self.largest_get, len(entries))
            self.not_full.notify(len(entries))
            self._close_if_drained()
            return list(map(self.item_of, entries))

    def tasks_done(self, n: int) -> None:
        """`task_done` for all of `n` tasks, or none."""
        with self.all_tasks_done:
            others = self.unfinished_tasks - sum(map(len, self.blocks.values()))
            if others <= self._qsize():
                queue_tasks.refuse_task_done(self.blocks, runtime.thread_token())
            if n > others:
                raise ValueError("task_done() called too many times")
            self._finish(n)

    def end_block(self, block: Block, *, is_done: bool) -> None:
        """Ends the tasks of a block, or puts its items back."""
        with self.all_tasks_done:
            taken = self.blocks.pop(block, [])
            if is_done or self.discards:
                self._finish(len(taken))
            elif taken:
                self._put_back(*self.returns.give_back(taken))
                if self.is_shutdown:
                    self.not_empty.revive()
                self.not_empty.notify(len(taken))

    def _finish(self, n: int) -> None:
        self.unfinished_tasks = max(0, self.unfinished_tasks - n)
        if not self.unfinished_tasks:
            self.all_tasks_done.notify_all()

    def item_of(self, entry: Any) -> Any:
        """The item in what `_take` has returned."""
        return entry

    def priority_of(self, entry: Any) -> Any:  # noqa: ARG002 - for SmallestFirst
        """Its priority."""
        return None

    def _take(self) -> Any:
        return super()._get()

    def _put_back(self, head: list[Any], tail: list[Any]) -> None:
        self.queue.extendleft(reversed(head))
        self.queue.extend(tail)

    def priorities(self) -> list[Any]:
        """The priority of each item, in order."""
        return [None] * self._qsize()

    def shutdown(self, immediate: bool = False) -> None:
        """Closes the monitor of putters and, once the queue is empty, that of getters."""
        with self.all_tasks_done:
            self.is_shutdown = True
            self.discards |= bool(immediate)
            while immediate and self._qsize():
                self._get()
                self.unfinished_tasks = max(0, self.unfinished_tasks - 1)
            if immediate:
                self.all_tasks_done.notify_all()
            self.not_full.close(ShutDown)
            self._close_if_drained()

    def _get(self) -> Any:
        item = super()._get()
        if self.is_shutdown:
            self._close_if_drained()
        return item

    def _close_if_drained(self) -> None:
        if self.is_shutdown and not self._qsize():
            self.not_empty.close(ShutDown)


class LifoOrder(FifoOrder, queue.LifoQueue[Any]):
    """The same, last in, first out."""

    def _put_back(self, head: list[Any], tail: list[Any]) -> None:
        self.queue.extend(reversed(head))
        self.queue[:0] = reversed(tail)


class InOrder(queue.Queue[Any]):
    """Smallest first. Items are put as (priority, item) and ordered as in the group: by priority alone, ties in arrival
    order.

    Not a heap, which may first compare two items during a `get` and raise there. Here `put` raises, and puts nothing.
    """

    def _init(self, maxsize: int) -> None:  # noqa: ARG002 - the standard library's
        # Invariant: no run is empty, and all together are in order.
        self.runs: list[list[_Entry]] = []
        self.postponed: deque[_Entry] = deque()
        """The tail: these come when all others are gone."""
        self.serials = count()
        self.length = 0

    def _qsize(self) -> int:
        return self.length

    def _put(self, item: tuple[Any, Any]) -> None:
        priority, value = item
        self._insert((priority, next(self.serials), value))

    def _insert(self, entry: _Entry) -> None:
        index = max(0, bisect(self.runs, entry, key=operator.itemgetter(0)) - 1)
        if not self.runs:
            self.runs.append([entry])
        else:
            insort(run := self.runs[index], entry)
            if len(run) > BLOCK_MAX:
                self.runs.insert(index + 1, run[BLOCK_MAX // 2 :])
                del run[BLOCK_MAX // 2 :]
        self.length += 1

    def _get(self) -> Any:
        _, _, item = self._pop()
        return item

    def _pop(self) -> _Entry:
        self.length -= 1
        if not self.runs:
            return self.postponed.popleft()
        entry = self.runs[0].pop(0)
        if not self.runs[0]:
            del self.runs[0]
        return entry

    def _entries(self) -> list[_Entry]:
        return [entry for run in (*self.runs, self.postponed) for entry in run]

    @property
    def queue(self) -> list[Any]:
        """The items, in order."""
        return [item for _, _, item in self._entries()]


class SmallestFirst(FifoOrder, InOrder):
    """The same, by priority."""

    def priorities(self) -> list[Any]:
        return [priority for priority, _, _ in self._entries()]

    def item_of(self, entry: _Entry) -> Any:
        _, _, item = entry
        return item

    def priority_of(self, entry: _Entry) -> Any:
        priority, _, _ = entry
        return priority

    def _take(self) -> _Entry:
        return self._pop()

    def _put_back(self, head: list[_Entry], tail: list[_Entry]) -> None:
        for entry in head:
            try:
                self._insert(entry)
            except TypeError:  # it cannot be compared with what was put meanwhile
                tail.append(entry)
        self.postponed.extend(tail)
        self.length += len(tail)


class MonitoredQueue(SharedOnDemand):
    """The methods that private queues have in place of calls to the group."""

    _local_kind: ClassVar[type[FifoOrder]] = FifoOrder
    _serializer: Any
    _proxy_taken: Any
    _proxy_priority: Any

    def _local_begin(self, maxsize: int, _: bool) -> None:
        self._local_open(self._local_kind(maxsize))

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        try:
            self._local.put(item, block, timeout)
            return
        except Moved as moved:
            timeout = moved.left(timeout)
        moved_to(self).put(item, block, timeout)

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        try:
            return self._local.get(block, timeout)
        except Moved as moved:
            timeout = moved.left(timeout)
        return moved_to(self).get(block, timeout)

    def _proxy_put_many(self, items: list[Any], timer: Timer, progress: Progress) -> None:
        is_sorted = isinstance(self._local, SmallestFirst)
        entries = [(self._proxy_priority(item), item) for item in items] if is_sorted else items
        try:
            self._local.put_many(entries, timer, progress)
            return
        except Moved:
            pass
        moved_to(self)._proxy_put_many(items, timer, progress)

    def _proxy_get_many(self, most: int, timer: Timer, block: Block | None) -> Any:
        try:
            return self._local.get_many(most, timer, block)
        except Moved:
            pass
        return moved_to(self)._proxy_get_many(most, timer, block)

    def _proxy_end_block(self, block: Block, *, is_done: bool, waits: bool) -> None:
        end = partial(MonitoredQueue._local_end_block, self, block, is_done, waits)  # the class may change meanwhile
        if not (is_done or waits) and self._local.mutex.locked() and is_collecting():
            # The collector is closing a generator, perhaps inside a call in which this very thread holds the mutex.
            _thread.start_new_thread(end, ())
        else:
            end()

    def _local_end_block(self, block: Block, is_done: bool, waits: bool) -> None:
        try:
            self._local.end_block(block, is_done=is_done)
            block.forget()  # a move may have failed after it had taken the block's items
            return
        except Moved:
            pass
        moved_to(self)._proxy_end_block(block, is_done=is_done, waits=waits)

    def task_done(self, n: int = 1) -> None:
        local = self._local
        local.has_done = True
        try:
            if n == 1 and not local.blocks:
                local.task_done()
            elif count := queue_batches.as_count(n, "n", 0):
                local.tasks_done(count)
            return
        except Moved:
            pass
        moved_to(self).task_done(n)

    def join(self) -> None:
        try:
            self._local.join()
            return
        except Moved:
            pass
        moved_to(self).join()

    def shutdown(self, immediate: bool = False) -> None:
        try:
            self._local.shutdown(immediate)
            return
        except Moved:
            pass
        moved_to(self).shutdown(immediate)

    def _proxy_status(self) -> QueueState:
        local = self._local
        try:
            with local.all_tasks_done:
                return QueueState(local._qsize(), local.maxsize, local.unfinished_tasks, local.is_shutdown)
        except Moved:
            pass
        state: QueueState = moved_to(self)._proxy_status()
        return state

    def _qsize(self) -> int:
        return self._proxy_status().size

    def _proxy_peek(self, operation: str) -> Any:
        if SharedOnDemand._local_is_elsewhere(self):  # the class may have changed just now
            return None
        return self._qsize() if operation == "qsize" else super()._proxy_peek(operation)

    @property
    def maxsize(self) -> int:
        return self._proxy_status().maxsize

    @maxsize.setter
    def maxsize(self, value: float) -> None:
        local = self._local
        try:
            with local.all_tasks_done:
                local.maxsize = as_maxsize(value)
                local.not_full.notify_all()
            return
        except Moved:
            pass
        moved_to(self).maxsize = value

    # --- the move

    def _local_monitors(self) -> tuple[Monitor, ...]:
        return self._local.all_tasks_done, self._local.not_empty, self._local.not_full

    def _local_arguments(self) -> tuple[Any, ...]:
        return self._local.maxsize, False

    def _local_is_new(self) -> bool:
        return not (self._local._qsize() or self._local.unfinished_tasks or self._local.is_shutdown)

    def _local_fill(self) -> None:
        local, shared, token = self._local, self._local_shared, runtime.thread_token()
        items = [encode_item(item, self._serializer) for item in local.queue]
        blocks = {
            block: [encode_item(local.item_of(entry), self._serializer) for entry, _ in taken]
            for block, taken in local.blocks.items()
        }
        in_blocks = sum(map(len, blocks.values()))
        is_full = 0 < local.maxsize <= max(len(items) + in_blocks, local.largest_get - 1)
        if is_full:
            self._proxy_call("set_maxsize", (0,), CHANGE)
        for block, bodies in blocks.items():
            queue_batches.move_block(
                self, block, bodies, [local.priority_of(entry) for entry, _ in local.blocks[block]]
            )
        taken = local.unfinished_tasks - len(items) - in_blocks
        self._local_take_tasks(taken if local.has_done else min(taken, TAKEN_MAX * local.largest_get))
        ordered = zip(items, local.priorities(), strict=True)
        each = [(False, queue_items.send(self, item), priority, token) for item, priority in ordered]
        runtime.client().call_each(self._proxy_target, "put", each, PUT_NOWAIT)
        for _ in range(-taken):  # `task_done` was called for items still in the queue
            self._proxy_call("task_done", (token,), CHANGE)
        if is_full:
            self._proxy_call("set_maxsize", (local.maxsize,), CHANGE)
        if local.is_shutdown:
            shared.shutdown(self, local.discards)

    def _local_take_tasks(self, n: int) -> None:
        """Takes `n` tasks in the group, where the queue is empty. Uses batches only if the program does."""
        calls = queue_items.Calls(self)
        while n > 0:
            left = min(n, self._local.largest_get)
            n -= left
            queue_items.run(queue_batches.put_many(calls, [encode_item(None)] * left, None, Timer(0), Progress()))
            while left > 1:
                bodies, session = queue_items.run(queue_batches.get_many(calls, left, Timer(0)))
                self._proxy_taken.note(session, len(bodies))
                left -= len(bodies)
            if left:
                self._proxy_taken.note(queue_items.run(queue_items.get(calls, Timer(0))).session, 1)
            self._proxy_taken.disown()

    def _local_replace(self, closed: Any) -> None:
        former, self._local = self._local, self._local_kind(self._local.maxsize)
        vars(self._local).update({name: value for name, value in vars(former).items() if name not in _LOCKS})
        for monitor in self._local_monitors():
            with monitor.lock:
                monitor.close(closed)

    def _local_resume(self) -> None:
        local = self._local
        self._local_reopen()
        for block in reversed(list(local.blocks)):  # they were the parent's
            local.end_block(block, is_done=False)
        if local.is_shutdown:
            local.shutdown()


class _LocalQueue(MonitoredQueue, Queue[Any], shared=Queue):
    """A private Queue."""


class _LocalLifoQueue(MonitoredQueue, LifoQueue[Any], shared=LifoQueue):
    """A private LifoQueue."""

    _local_kind = LifoOrder


class _LocalPriorityQueue(MonitoredQueue, PriorityQueue[Any], shared=PriorityQueue):
    """A private PriorityQueue. It stores each item's priority, so that it orders items as the group does."""

    _local_kind = SmallestFirst

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        priority = self._proxy_priority(item)
        try:
            self._local.put((priority, item), block, timeout)
            return
        except Moved as moved:
            timeout = moved.left(timeout)
        moved_to(self).put(item, block, timeout)

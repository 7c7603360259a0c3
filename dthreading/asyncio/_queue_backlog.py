# SPDX-License-Identifier: Apache-2.0
"""How delayed items, and those that come back from a block, get into the storage of a private asyncio queue."""

# ruff: noqa: SLF001 - the state of asyncio's queues is only in their private fields

from __future__ import annotations

import asyncio
import heapq
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from dthreading._client.local.queue_backlog import LocalBacklog
from dthreading._client.primitives.queue_context import context_of
from dthreading._client.primitives.queue_delays import as_retry_delays
from dthreading._client.primitives.queue_tasks import Block
from dthreading.asyncio.task_holds import task_token
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX

__all__ = ["AsyncBacklog", "backlog_of"]


def backlog_of(queue: Any) -> AsyncBacklog:
    """The queue's backlog, which is made at its first use."""
    backlog: AsyncBacklog = queue._local_backlog or AsyncBacklog(queue)
    queue._local_backlog = backlog
    return backlog


def _push(heap: list[Any], item: Any) -> None:
    """`heappush`, which would leave the item in the heap if a comparison raised. This raises TypeError instead."""
    position = len(heap)
    try:
        while position and item < heap[parent := (position - 1) // 2]:
            position = parent
    except Exception as error:  # it is the item's own `__lt__`; NumPy's arrays cause a ValueError
        raise TypeError from error
    for _ in map(heapq.heappush, [heap], [item]):  # no interrupt comes after it
        return


def _put_by_hook(queue: Any, item: Any) -> None:
    try:
        queue._put(item)
    except Exception as error:  # its putter has long gone on
        raise TypeError from error


_ADD: Final[dict[tuple[Any, type], Callable[[Any, Any], object]]] = {
    (asyncio.Queue._put, deque): deque.append,
    (asyncio.Queue._get, deque): deque.appendleft,
    **dict.fromkeys([(asyncio.LifoQueue._put, list), (asyncio.LifoQueue._get, list)], list.append),
    **dict.fromkeys([(asyncio.PriorityQueue._put, list), (asyncio.PriorityQueue._get, list)], _push),
}
"""How to do what a `_put` does, and to undo a `_get`, by that method and the type of the queue's storage."""


class AsyncBacklog(LocalBacklog):
    """The backlog of one queue."""

    caller = staticmethod(task_token)

    def __init__(self, queue: Any) -> None:
        _, options = queue._proxy_arguments
        super().__init__(as_retry_delays(options["retry_delay"], options["retry_delay_max"]))
        self._owner = queue
        self.head: deque[Any] = deque()
        """The head of a subclass that stores items in its own way. They do not pass through its methods again."""
        self._timer: tuple[asyncio.AbstractEventLoop, asyncio.TimerHandle] | None = None
        self._took_postponed = False

    def _ends(self, *, is_new: bool) -> tuple[Callable[[Any], object], deque[Any]]:
        queue, stored = self._owner, self._owner._queue
        if (add := _ADD.get((type(queue)._put if is_new else type(queue)._get, type(stored)))) is None:
            return partial(_put_by_hook, queue) if is_new else self.head.appendleft, self.postponed
        return partial(add, stored), stored if isinstance(stored, deque) else self.postponed

    def _place(self, entries: list[Any], returns: Sequence[int], *, is_new: bool) -> None:
        super()._place(entries, returns, is_new=is_new)
        if not is_new and "_queue" not in vars(self._owner):  # it counts its items itself, so there is no other way in
            while side := self.head or self.postponed:
                self._owner._put(side[0])
                del side[0]

    def _wake_getters(self, n: int) -> None:
        for _ in range(min(n, len(self._owner._getters))):
            self._owner._wakeup_next(self._owner._getters)

    def finish(self, n: int) -> None:
        self._owner._local_finish(n)

    # --- out

    def take(self) -> Any:
        """Removes the next item from a queue that is not empty."""
        block = context_of(self._owner).block
        taken = [] if block is None else self.blocks.setdefault(block, [])
        self._took_postponed = 0 < len(self.postponed) == self._owner.qsize()
        if source := self.postponed if self._took_postponed else self.head:
            item = source[0]
            del source[0]
        else:
            item = self._owner._local_pop()
        taken += (item,)
        try:
            if self.returns:
                self.note_taken([item], block)
        except BaseException:  # an interrupt
            self.take_back(taken if block is None else [])
            raise
        return item

    def rest_of_batch(self) -> int:
        """How many items may follow the one just taken: no postponed one among others, and a share for each getter."""
        size: int = self._owner.qsize()
        postponed = len(self.postponed)
        return min(postponed if self._took_postponed else size - postponed, size // (1 + self._owner._local_getters))

    def stored(self, most: int) -> Iterable[Any]:
        """The items before the postponed ones, in the order of their delivery: at least the first `most`."""
        kind, stored = self._owner._proxy_kind, self._owner._queue
        if kind != "Queue":
            stored = reversed(stored) if kind == "LifoQueue" else heapq.nsmallest(most, stored)
        return chain(self.head, stored)

    def peek(self, most: int) -> list[Any]:
        """The next items."""
        queue, most = self._owner, min(most, BATCH_ITEMS_MAX)
        if not isinstance(queue._queue, deque if queue._proxy_kind == "Queue" else list):
            raise TypeError(f"{type(queue).__qualname__} stores its items in its own way, so it needs its own peek()")
        self.watch()
        return list(islice(chain(self.stored(most), self.postponed), most))

    def end_block(self, block: Block, *, is_done: bool) -> None:
        block.forget()  # a move may have failed after it had taken the block's items
        super().end_block(block, is_done=is_done)
        self._wake_after_shutdown()

    # --- after a shutdown

    def expects_items(self) -> bool:
        has_items = context_of(self._owner).block in self.blocks  # a subclass may get twice for a block
        return bool(self.delayed) if has_items else super().expects_items()

    async def get_after_shutdown(self) -> Any:
        """The `get` of a queue that is shut down, which asyncio would end although an item is still to come."""
        queue = self._owner
        while queue._proxy_methods is None and queue.empty() and self.expects_items():
            queue._getters.append(getter := asyncio.get_running_loop().create_future())
            try:
                await getter
            except asyncio.CancelledError:
                self._wake_getters(1)
                raise
        return queue.get_nowait()

    def _wake_after_shutdown(self) -> None:
        """Lets the getters look again whether an item is still to come."""
        if self._owner._local_is_shutdown:
            self._wake_getters(len(self._owner._getters))

    # --- delays

    def delay(self, item: Any, delay_us: int) -> None:
        """The `put_nowait` of an item with a delay."""
        queue = self._owner
        if queue.full():
            raise asyncio.QueueFull
        try:
            for _ in map(heapq.heappush, [self.delayed], [self.row(item, delay_us)]):
                queue._unfinished_tasks += 1
        finally:
            if queue._unfinished_tasks:
                queue._finished.clear()

    def watch(self) -> None:
        """Releases what is due, and gives the running loop the timer: the one that put the items may have ended."""
        if self.delayed and (self._timer is None or self._timer[0] is not asyncio._get_running_loop() or self.is_due()):
            self._reschedule()  # first, since the `_put` of a subclass may get to `resume`
            self._on_time()

    def resume(self) -> None:
        """As `watch`, but only if no loop has the timer. So any thread may read the size of a queue in use."""
        if (self._timer is None or self._timer[0].is_closed()) and asyncio._get_running_loop() is not None:
            self.watch()

    def _reschedule(self, seconds: float = 0) -> None:
        former, self._timer = self._timer, None
        if (loop := asyncio._get_running_loop()) is not None:
            self._timer = loop, loop.call_later(seconds, self._on_time)
        if former is not None:
            former[1].cancel()

    def _on_time(self) -> None:
        if self._owner._proxy_methods is not None:  # they have moved to the group
            self.delayed.clear()
            return
        try:
            self.release()
        finally:
            if (seconds := self.until_due(None)) is not None:
                self._reschedule(seconds)
        self._wake_after_shutdown()

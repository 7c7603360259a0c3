# SPDX-License-Identifier: Apache-2.0
"""The implementation of a queue for coroutines while its items are still in this process.

A private queue of `dthreading.asyncio` is a subclass of asyncio's own queue, which does most of the work. Its state is
in three places:

| place | state |
|---|---|
| asyncio's attributes of the queue | the items, the tasks that wait, and the count of unfinished items |
| `AsyncLocalQueue`, the queue's implementation | the data for a move to the group, and the shutdown flag |
| `AsyncLocalQueue.backlog`, made on demand | delayed items, and those that `task()` blocks hold or have returned |

The parameter `queue` is always the public object, a `dthreading.asyncio.Queue`. Its type cannot be named here, since
its module imports this one.
"""

# ruff: noqa: PLC0415, SLF001 - the client is imported lazily; asyncio's state is in private attributes

import asyncio
import heapq
from typing import Any, Final
lazy from collections.abc import Callable

from dthreading._client.handles.async_private import LocalState
from dthreading._client.handles.async_results import MovedWhileWaiting
from dthreading._client.queues.subclass_context import context_of
from dthreading._system.modules.lazy_import import loading
lazy from dthreading._client.naming import names
lazy from dthreading._client.queues.async_tasks import AsyncBacklog
lazy from dthreading._client.queues.tasks import Block

# The methods whose work `AsyncLocalQueue.pop` does itself.
_FIFO_GET: Final = asyncio.Queue._get
_LIFO_GET: Final = asyncio.LifoQueue._get
_HEAP_GET: Final = asyncio.PriorityQueue._get


def load_blocks() -> Any:
    """Returns the module `async_tasks`. It is imported on first use, since it imports the whole client."""
    with loading():
        from dthreading._client.queues import async_tasks
    return async_tasks


class AsyncLocalQueue(LocalState):
    """The state of a private queue beyond asyncio's attributes, and the operations that asyncio's queue lacks."""

    getters = 0
    """How many tasks wait for the first item of a batch or a block."""
    failed: Any = None
    """The cached value of `Queue.failed`."""

    def __init__(self, chosen: names.Name | names.Site, arguments: tuple[Any, ...], options: Any) -> None:
        LocalState.__init__(self, chosen, arguments, options)
        self.backlog: AsyncBacklog | None = None
        """The delayed items and the open blocks. It is made at the first batch, `task()` block or delay."""
        self.is_shutdown = False
        """A copy of asyncio's flag for the backlog, which sees only this object."""

    def end_block(self, block: Block, *, is_done: bool, needs_answer: bool) -> None:  # noqa: ARG002 - for shared queues
        """Ends a `task()` or `tasks()` block, whose items are either done or go back to the queue."""
        if self.backlog is not None:
            self.backlog.end_block(block, is_done=is_done)

    def pop(self, queue: Any) -> Any:
        """Removes and returns the next item, in such a way that Ctrl-C cannot lose it.

        A signal handler can run inside asyncio's `_get` methods after they have removed the item, so their work is
        done here, by index. That bypasses any `popleft` or `pop` that a subclass's container overrides. A subclass's
        own `_get` is always called.
        """
        get = type(queue)._get
        if get is _FIFO_GET or get is _LIFO_GET:
            end = 0 if get is _FIFO_GET else -1
            try:
                item = queue._queue[end]
            except TypeError:  # a subclass's container without indexes, such as a set
                return queue._get()
            del queue._queue[end]
            return item
        if get is _HEAP_GET:
            heap = queue._queue
            first = heap[0]
            size = len(heap)
            try:
                # No signal handler runs between map() and this body, as one could after a plain call.
                for item in map(heapq.heappop, (heap,)):
                    return item
            except BaseException:
                if len(heap) < size:  # `heappop` removes the item before it compares the others
                    load_blocks().backlog_of(queue).recover_from_failed_pop(first)
                raise
        return queue._get()

    def finish(self, queue: Any, n: int) -> None:
        """Marks up to `n` items as done, and wakes the callers of `join` if none is left."""
        if n >= queue._unfinished_tasks:
            queue._finished.set()
            n = queue._unfinished_tasks
        queue._unfinished_tasks -= n

    def discard_items(self, queue: Any, get_nowait: Callable[[Any], object]) -> int:
        """Discards the waiting and the delayed items, and returns how many. `get_nowait` must be the base class's."""
        count = 0
        if self.backlog is not None:
            count = len(self.backlog.delayed)
            self.finish(queue, count)
            self.backlog.delayed, self.backlog.backoffs = [], 0
        while not queue.empty():
            get_nowait(queue)
            self.finish(queue, 1)
            count += 1
        return count

    def resize(self, queue: Any, maxsize: int) -> None:
        """Sets the limit, and wakes as many putters as now have room."""
        queue._maxsize = maxsize
        self.arguments = (maxsize,)  # a later move makes the shared queue with these
        to_wake = len(queue._putters)
        if maxsize > 0:
            to_wake = min(to_wake, maxsize - queue.qsize())
        for _ in range(to_wake):
            queue._wakeup_next(queue._putters)

    def shutdown(self, queue: Any, immediate: bool, get_nowait: Callable[[Any], object]) -> None:
        """Shuts the queue down, and wakes all waiters. `get_nowait` is as for `discard_items`."""
        self.is_shutdown = True
        queue._is_shutdown = True  # asyncio's own flag, which its `put` and `get` check
        if immediate:
            if self.backlog is not None:
                self.backlog.discards_returns = True
            self.discard_items(queue, get_nowait)
        self.wake_all(queue)

    def wake_all(self, queue: Any) -> None:
        """Wakes all getters and putters, which then check the queue again."""
        for waiters in (queue._getters, queue._putters):
            while waiters:
                queue._wakeup_next(waiters)


async def get_locally(queue: Any, local: AsyncLocalQueue) -> Any:
    """Implements `get` for a queue that had the implementation `local` when it was called.

    If the queue moves to the group before or during the wait, the get goes on there.
    """
    if queue._dthreading_impl is local:
        try:
            if local.backlog is not None:
                local.backlog.refresh()
                if not local.backlog.has_ready_item():
                    return await local.backlog.get()
            elif queue.empty():
                return await _wait_for_item(queue, local)
            return queue.get_nowait()  # all that asyncio's `get` would do, without its coroutine
        except MovedWhileWaiting, asyncio.QueueEmpty:  # the latter is from the shared queue's `get_nowait`
            if queue._dthreading_impl is local:
                raise
    return await queue._dthreading_impl.get(context_of(queue).block)


async def _wait_for_item(queue: Any, local: AsyncLocalQueue) -> Any:
    """Waits as asyncio's `get` does. After a shutdown it goes on waiting if the queue has got a backlog meanwhile."""
    try:
        return await asyncio.Queue.get(queue)
    except asyncio.QueueShutDown:
        if local.backlog is None:
            raise
    return await local.backlog.get()

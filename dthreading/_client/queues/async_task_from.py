# SPDX-License-Identifier: Apache-2.0
"""`task_from` for coroutines, which takes a job from the first of several queues that has one.

`task_statement.py` has the parts that threads use too. This module is apart from `async_public.py` because it needs
the client, which a program with only private objects never loads.
"""

from contextlib import AbstractAsyncContextManager
from queue import Empty
from typing import Any, cast, overload

from dthreading._client.handles.async_handle import make_shared
from dthreading._client.handles.async_private import overrides
from dthreading._client.handles.async_results import as_asyncio
from dthreading._client.holds import fencing
from dthreading._client.holds.async_grants import new_ticket
from dthreading._client.queues.async_public import Queue
from dthreading._client.queues.async_shared import AsyncQueueCaller, call_with_timeout, resolve_in_task
from dthreading._client.queues.async_tasks import AsyncTaskBlock
from dthreading._client.queues.calls import Timer
from dthreading._client.queues.task_statement import SeveralQueues, check_queues
from dthreading._client.queues.tasks import Block
from dthreading._client.session.calls import Answer, Request
from dthreading._client.transport import event_loops
from dthreading.errors import ShutDown


@overload
def task_from[T](
    *queues: Queue[T], block: bool = True, timeout: float | None = None
) -> AbstractAsyncContextManager[tuple[Queue[T], T]]: ...
@overload  # for queues of different item types
def task_from(
    *queues: Queue[Any], block: bool = True, timeout: float | None = None
) -> AbstractAsyncContextManager[tuple[Queue[Any], Any]]: ...
def task_from[T](
    *queues: Queue[T], block: bool = True, timeout: float | None = None
) -> AbstractAsyncContextManager[tuple[Queue[T], T]]:
    """Return a context manager like `Queue.task()` that takes an item from the first of several queues that has one.

    Write `async with task_from(high, low) as (source, item):`, where `source` is the queue that the item came from. The
    rules are those of `dthreading.queue.task_from()`.

    Args:
        *queues: The queues, starting with the one that has the highest priority.
        block: If false, entering the `async with` statement raises `QueueEmpty` instead of waiting for an item.
        timeout: The maximum number of seconds to wait for an item, or None to wait without a limit.

    Raises:
        QueueEmpty: The block was not entered, because no item arrived in time.

    """
    check_queues(queues, Queue, lambda queue: overrides(type(queue), "get", "get_nowait", "_get", "task"))
    for queue in queues:
        make_shared(queue)
    several: Any = _AsyncSeveralQueues(queues)
    return cast("AbstractAsyncContextManager[tuple[Queue[T], T]]", _TaskFromBlock(several, None, block, timeout))


class _AsyncSeveralQueues(SeveralQueues):
    """The queues of one `task_from`, whose calls are awaited."""

    def _shared(self, queue: Any) -> Any:
        return queue._dthreading_impl.proxy

    async def _resolve(self, proxy: Any, timer: Timer) -> None:
        await resolve_in_task(proxy, timer)

    async def _send(self, request: Request, seconds: float | None) -> Answer:
        request = fencing.prepare(request)
        if seconds is None:
            return await event_loops.await_call(request)
        return await call_with_timeout(request, seconds)

    def give_back(self, operation: str, arguments: tuple[object, ...], session: int) -> None:
        AsyncQueueCaller(self._dthreading_impl, suspends=True).give_back(operation, arguments, session)


class _TaskFromBlock(AsyncTaskBlock):
    """The result of `task_from`."""

    async def _take(self, block: Block) -> list[object]:
        several = cast("_AsyncSeveralQueues", self._queue)
        ticket = new_ticket()  # referenced during the call, so that its token can be traced to this task
        try:
            return await several.take(ticket.token, Timer.of(self._waits, self._timeout), block)
        except Empty, ShutDown:
            with as_asyncio():
                raise

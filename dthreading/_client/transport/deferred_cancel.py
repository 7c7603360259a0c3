# SPDX-License-Identifier: Apache-2.0
"""Postpones a task's cancellation that has come too late to stop its call.

Suppose that a task is cancelled in `await shared.set(key, value)`, when the group has applied the change already.
Raising CancelledError would tell the program that nothing has happened. So the await returns its result, and the task
is cancelled again at its next await.
"""

import asyncio
import functools
import weakref
from typing import Any, Final, NamedTuple

from dthreading._client.process.coroutines import is_from_anyio, require_loop
from dthreading._client.transport.loop_wakeups import running_loop

deferred_tasks: Final[weakref.WeakSet[asyncio.Task[object]]] = weakref.WeakSet()
"""The tasks whose cancellation is yet to be delivered again."""


class DeferredCancel:
    """Defers the cancellation of an await that can no longer be undone. Create it before that await.

    The task continues, and is cancelled at its next await, unless it is uncancelled before, as at the end of an
    `asyncio.timeout` block.

    `cancel()` on a task that awaits this one is only passed down. So if this task finishes before another await, the
    outer task gets the result, and is cancelled at its own next await.
    """

    __slots__ = ("_awaiting", "_cancellations_before", "_task")

    def __init__(self) -> None:
        task = asyncio.current_task(running_loop() or require_loop())  # for speed, the latter runs only to raise
        self._task = task
        self._cancellations_before = 0 if task is None else task.cancelling()
        self._awaiting = _awaiting(task)

    def postpone(self, cancelled: asyncio.CancelledError) -> None:
        """Schedules the caught cancellation to be delivered again, unless it comes from anyio, which repeats it."""
        if is_from_anyio(cancelled):
            return
        if self._task is None:  # the coroutine runs outside a task, so nothing could be cancelled later
            raise cancelled
        # If `cancel()` was called before the await began, the saved count already includes this cancellation.
        before = min(self._cancellations_before, self._task.cancelling() - 1)
        deferred_tasks.add(self._task)
        self._task.get_loop().call_soon(_cancel_again, cancelled, self._task, before)
        for waiter, cancellations, awaited in self._awaiting:
            if waiter.cancelling() > cancellations:
                deferred_tasks.add(waiter)
                awaited.add_done_callback(functools.partial(_cancel_again, cancelled, waiter, cancellations))


def _cancel_again(
    cancelled: asyncio.CancelledError,
    task: asyncio.Task[object],
    cancellations_before: int,
    awaited: asyncio.Task[object] | None = None,
) -> None:
    """Delivers a deferred cancellation, unless `task` was uncancelled.

    `awaited` is the task that `task` has waited for, or None if `task` has made the call itself.
    """
    deferred_tasks.discard(task)
    if awaited is not None and awaited.cancelled():  # `task` gets that cancellation instead
        return
    if not task.done() and task.cancelling() > cancellations_before:
        task.uncancel()  # so that the repeated request is not counted twice
        task.cancel(*cancelled.args[:1])  # with its message, if it had one


class _AwaitingTask(NamedTuple):
    """The task `waiter` awaits the task `awaited`, and had this many cancellation requests when the call began."""

    waiter: asyncio.Task[object]
    cancellations: int
    awaited: asyncio.Task[object]


def _awaiting(task: asyncio.Task[object] | None) -> list[_AwaitingTask]:
    """Returns the tasks that await `task`, directly or through other tasks.

    asyncio has no public API for this. A task that awaits another adds one of its own methods to the other's
    `_callbacks`, and stores the other in `_fut_waiter`. Tasks of a class without these attributes are not found.
    """
    if task is None:
        return []
    awaiting = []
    tasks = [task]
    for awaited in tasks:  # breadth first: the loop appends to this list
        for callback, _ in getattr(awaited, "_callbacks", None) or ():
            waiter: Any = getattr(callback, "__self__", None)
            if getattr(waiter, "_fut_waiter", None) is awaited:
                tasks.append(waiter)
                awaiting.append(_AwaitingTask(waiter, waiter.cancelling(), awaited))
    return awaiting

# SPDX-License-Identifier: Apache-2.0
"""Watches the tasks that have taken items from a shared queue with `redeliver=True`.

It warns if a task ends without `task_done()`. It also finds out what becomes of a task that has called `task_done()`
while it was being cancelled: see `dthreading._client.queues.interrupted_tasks`.
"""

import asyncio
import sys
import weakref
from dataclasses import dataclass
from typing import Final

from dthreading._client.queues import warnings as queue_warnings
from dthreading._client.queues.interrupted_tasks import CHECK_EVERY_S, InterruptedTasks, comes_from
from dthreading._client.session.calls import Target
from dthreading.asyncio._grants import TaskGrants
from dthreading.asyncio.task_holds import NO_SESSION, running_task

__all__ = ["interrupt_of_task", "start_watching_task", "unwatch", "watch"]


@dataclass(slots=True)
class _FirstGet:
    """Where a task began to take items from a queue."""

    target: Target
    place: str
    """The program's line, as "file:line"."""
    task: int
    """The task's token."""
    handled: BaseException | None
    """The exception that the task was handling at that time, and which has therefore interrupted no item."""
    interrupted: InterruptedTasks | None = None


_first_gets: Final[weakref.WeakKeyDictionary[asyncio.Task[object], dict[TaskGrants, _FirstGet]]] = (
    weakref.WeakKeyDictionary()
)
"""By task, and then by the record of each queue from which the task has taken items."""


def watch(grants: TaskGrants, target: Target, token: int) -> None:
    """Notes that the running task, which has that token, takes items from the queue whose record is `grants`."""
    task = running_task()
    if task is None:
        return
    if task not in _first_gets:
        _first_gets[task] = {}
        task.add_done_callback(_on_end)
    if grants not in _first_gets[task] or token not in grants.by_holder:  # an earlier get may have been cancelled
        _first_gets[task][grants] = _FirstGet(target, queue_warnings.caller_place(), token, sys.exception())


def unwatch(grants: TaskGrants) -> None:
    """Undoes `watch`, once the running task has no unfinished items of that queue."""
    task = running_task()
    if task is not None:
        _first_gets.get(task, {}).pop(grants, None)


def interrupt_of_task(grants: TaskGrants) -> BaseException | None:
    """Returns the cancellation or Ctrl-C that the running task is handling, if that came after it had taken an item."""
    error = sys.exception()
    if not isinstance(error, asyncio.CancelledError | KeyboardInterrupt) or (task := running_task()) is None:
        return None
    first_get = _first_gets.get(task, {}).get(grants)
    return error if first_get is not None and error is not first_get.handled else None


def start_watching_task(grants: TaskGrants, tasks: InterruptedTasks, interrupt: BaseException) -> None:
    """Settles the tasks as done as soon as the running task has gone on. If it ends first, `_on_end` settles them.

    Python does not tell which exception a suspended task is handling, so there are two other signs. `asyncio.timeout`
    and `TaskGroup` call `uncancel`. And a cancellation that the task has simply swallowed is freed. If the program
    keeps that exception, only the task's own next call can tell.
    """
    task = running_task()
    assert task is not None
    _first_gets[task][grants].interrupted = tasks
    cancellations = task.cancelling()
    cancellation = weakref.ref(interrupt) if isinstance(interrupt, asyncio.CancelledError) else None
    ctrl_c = interrupt if cancellation is None else None  # a KeyboardInterrupt allows no weak reference

    def has_gone_on() -> bool:
        error = ctrl_c if cancellation is None else cancellation()
        if error is None or task.cancelling() < cancellations:
            return True
        return running_task() is task and not comes_from(sys.exception(), error)

    def check_caller() -> None:
        if running_task() is task and has_gone_on():
            tasks.settle(has_ended=False)

    def check() -> None:
        if task.done():
            return
        if has_gone_on() or not tasks.is_worth_watching:
            tasks.settle(has_ended=False)
        else:
            task.get_loop().call_later(CHECK_EVERY_S, check)

    tasks.check_caller = check_caller
    task.get_loop().call_soon(check)


def _on_end(task: asyncio.Task[object]) -> None:
    """Settles the interrupted tasks of a task that has ended, and warns of each queue from which it still has items."""
    for grants, first_get in _first_gets.pop(task, {}).items():
        if first_get.interrupted is not None:
            # `task.exception()` would mark the exception as retrieved, and asyncio would no longer log it.
            error = getattr(task, "_exception", None)
            first_get.interrupted.settle(has_ended=task.cancelled() or isinstance(error, KeyboardInterrupt))
        if grants.session_of(first_get.task) != NO_SESSION:
            queue_warnings.warn_of_ended_taker(first_get.target, first_get.place, "task")

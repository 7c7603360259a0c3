# SPDX-License-Identifier: Apache-2.0
"""Warns when a task ends with items that it has taken from a shared queue that redelivers, and not marked as done."""

import asyncio
import weakref
from typing import Final, NamedTuple

from dthreading._client.queues import warnings as queue_warnings
from dthreading._client.session.calls import Target
from dthreading.asyncio._grants import TaskGrants
from dthreading.asyncio.task_holds import NO_SESSION, running_task

__all__ = ["unwatch", "watch"]


class _FirstGet(NamedTuple):
    """Where a task began to take items from a queue."""

    target: Target
    place: str
    """The program's line, as "file:line"."""
    task: int
    """The task's token."""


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
        task.add_done_callback(_warn_of_items_left)
    if grants not in _first_gets[task]:
        _first_gets[task][grants] = _FirstGet(target, queue_warnings.caller_place(), token)


def unwatch(grants: TaskGrants) -> None:
    """Undoes `watch`, once the running task has no unfinished items of that queue."""
    task = running_task()
    if task is not None:
        _first_gets.get(task, {}).pop(grants, None)


def _warn_of_items_left(task: asyncio.Task[object]) -> None:
    """Warns of each queue from which a task that has ended still has unfinished items."""
    for grants, first_get in _first_gets.pop(task, {}).items():
        if grants.session_of(first_get.task) != NO_SESSION:
            queue_warnings.warn_of_ended_taker(first_get.target, first_get.place, "task")

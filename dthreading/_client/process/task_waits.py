# SPDX-License-Identifier: Apache-2.0
"""Finds the calls that a suspended asyncio task is blocked on, from another thread, for deadlock detection.

An `await` records nothing, so this inspects the task's coroutines and asyncio's links between futures. Whatever it does
not recognise is not counted as a wait.
"""

from __future__ import annotations

import asyncio
import gc
import math
import sys
from collections import deque
from collections.abc import Callable, Iterator
from contextvars import Context
from itertools import islice
from types import FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from dthreading._client.process.thread_ids import coroutines_of, frames_in
from dthreading._client.session.calls import PendingCall

__all__ = ["endless_calls"]

FOLLOWED_MAX: Final = 100
"""The most tasks that are followed from one, which may gather a million."""

TIMER_DEPTH: Final = 4
"""How many references lead from a timer to its task at most: a partial, its arguments, a timeout object, the task."""


def endless_calls(task: asyncio.Task[Any], timed: dict[Any, set[int]]) -> Iterator[tuple[PendingCall, list[FrameType]]]:
    """The calls without a timeout that `task` awaits, directly or through other tasks, each with its frames.

    `timed` caches, by loop, the ids of the futures that timers may cancel: a loop may have very many timers.
    """
    loop = task.get_loop()
    for one in _reached(task, _awaited):
        for call in _in_use(one, PendingCall):
            if loop not in timed:
                timed[loop] = set(map(id, _to_be_cancelled(loop)))
            # No timeout ends the wait of a Condition before it has its lock back.
            above = [] if call.policy.interrupt_keeps else _reached(one, _awaiting)
            if not any(_has_timeout(future, timed[loop]) for future in above):
                yield call, frames_in(one)


def _reached(first: Any, following: Callable[[Any], Iterator[Any]]) -> list[Any]:
    futures = [first]
    for future in futures:
        for one in islice(following(future), FOLLOWED_MAX - len(futures)):
            if one not in futures:
                futures.append(one)
    return futures


def _in_use(future: Any, kind: type) -> list[Any]:
    """The objects of that type in a task's local variables or `with` statements."""
    held = gc.get_referents(*coroutines_of(future)) if hasattr(future, "get_coro") else ()
    return [one for each in held if type(one := each.__self__ if type(each) is MethodType else each) is kind]


def _awaited(future: Any) -> Iterator[Any]:
    """The futures that it waits for: by `await`, by `gather`, or at the end of a TaskGroup."""
    yield from getattr(future, "_children", ())
    if (awaited := getattr(future, "_fut_waiter", None)) is not None:
        yield awaited
        for group in _in_use(future, asyncio.TaskGroup):
            if getattr(group, "_on_completed_fut", None) is awaited:
                yield from list(getattr(group, "_tasks", ()))


def _awaiting(future: Any) -> Iterator[Any]:
    """The reverse: the futures that would pass a cancellation down to it."""
    for callback in _callbacks(future):
        owner = getattr(callback, "__self__", None)
        if getattr(owner, "_fut_waiter", None) is future:
            yield owner
        elif type(owner) is asyncio.TaskGroup:
            yield getattr(owner, "_parent_task", None)
        else:
            yield from (one for one in _closure(callback, "gather.") if hasattr(one, "_children"))


def _to_be_cancelled(loop: Any) -> Iterator[Any]:
    """The futures that a timer may cancel: those that its callback has as arguments, variables or attributes."""
    for timer in _timers(loop):
        reached = [one for one in gc.get_referents(timer) if one is not loop]
        for _ in range(TIMER_DEPTH):
            yield from (one for one in reached if _is_future(one))
            reached = [part for one in reached if not _is_future(one) and one is not loop for part in _parts(one)]


def _timers(loop: Any) -> list[Any]:
    if hasattr(loop, "_scheduled"):
        return list(loop._scheduled)  # noqa: SLF001 - asyncio has no public API for this
    sets = [list(one) for one in gc.get_referents(loop) if type(one) is set]  # uvloop's
    return [one for members in sets for one in members if type(one).__name__ == "TimerHandle"]


def _is_future(value: object) -> bool:
    return issubclass(type(value), asyncio.Future)


def _parts(value: Any) -> list[Any]:
    """What a callback can reach through `value`, other than through global names or a collection."""
    kind = type(value)
    if kind is FunctionType:
        return [*gc.get_referents(*value.__closure__ or ()), *(value.__defaults__ or ())]
    if issubclass(kind, (type, ModuleType, Context, list, set, dict, deque)):
        return []
    parts = gc.get_referents(value)[:FOLLOWED_MAX]
    return parts + [one for part in parts if type(part) is dict for one in gc.get_referents(part)[:FOLLOWED_MAX]]


def _has_anyio_deadline(task: Any) -> bool:
    """Whether a cancel scope around the task has a deadline. Such scopes extend to the tasks of anyio's task groups."""
    states = getattr(sys.modules.get("anyio._backends._asyncio"), "_task_states", {})
    scope: Any = getattr(states.get(task), "cancel_scope", None)
    while scope is not None and scope.deadline == math.inf and not scope.shield:
        scope = getattr(scope, "_parent_scope", None)
    return scope is not None and bool(scope.deadline < math.inf)


def _has_timeout(future: Any, timed: set[int]) -> bool:
    """Whether a timer or a cancel scope may end it, or `asyncio.wait`, or `wait_for`, a callback up to Python 3.11."""
    if id(future) in timed or _has_anyio_deadline(future):
        return True
    return any(
        getattr(getattr(callback, "func", None), "__name__", "") == "_release_waiter"
        or any(hasattr(one, "when") for one in _closure(callback, "_wait."))
        for callback in _callbacks(future)
    )


def _closure(callback: Any, within: str) -> list[Any]:
    """The variables that `callback` closes over, if it was defined inside that asyncio function."""
    is_that = type(callback) is FunctionType and callback.__qualname__.startswith(within)
    return gc.get_referents(*callback.__closure__ or ()) if is_that else []


def _callbacks(future: Any) -> list[Any]:
    return [callback for callback, _ in getattr(future, "_callbacks", None) or ()]

# SPDX-License-Identifier: Apache-2.0
"""Finds the calls that a suspended asyncio task is blocked on, from another thread, for deadlock detection.

An `await` records nothing, so this module inspects the task's coroutines and the links between futures. Those links are
private attributes of asyncio and anyio, and are read with defaults: a wait that is not recognised is not reported.
"""

import asyncio
import gc
import math
import sys
from collections.abc import Callable, Iterator
from itertools import islice
from types import FrameType, FunctionType, MethodType
from typing import Any, Final

from dthreading._client.process.loop_timers import cell_contents
from dthreading._client.process.stacks import coroutines_of, frames_in
from dthreading._client.session.calls import PendingCall

__all__ = ["endless_calls", "has_anyio_deadline", "may_time_out"]


FOLLOWED_MAX: Final = 100
"""The most futures that are followed from one future. A single task may gather a million others."""


def endless_calls(
    task: asyncio.Task[object], timed_futures: Callable[[object], set[int]]
) -> Iterator[tuple[PendingCall, list[FrameType]]]:
    """The calls without a timeout that `task` awaits, directly or through other tasks, each with its frames.

    `timed_futures` returns the ids of the futures that a loop's timers may cancel.
    """
    loop = task.get_loop()
    for future in _reachable(task, _awaited):
        for call in _locals_of_type(future, PendingCall):
            # No timeout ends the wait of a Condition before it has its lock back.
            if call.policy.interrupt_keeps or not may_time_out(future, timed_futures(loop)):
                yield call, frames_in(future)


def may_time_out(future: object, timed_ids: set[int]) -> bool:
    """Whether a timeout applies to the future itself, or to an outer future whose cancellation would reach it."""
    return any(_has_timeout(outer, timed_ids) for outer in _reachable(future, _awaiters))


def _reachable(first: object, neighbours: Callable[[object], Iterator[object]]) -> list[Any]:
    """The futures that a breadth-first search from `first` finds, `FOLLOWED_MAX` at most."""
    futures = [first]
    for future in futures:  # also visits the futures that are appended below
        for neighbour in islice(neighbours(future), FOLLOWED_MAX - len(futures)):
            if neighbour not in futures:
                futures.append(neighbour)
    return futures


def _locals_of_type[T](future: Any, kind: type[T]) -> Iterator[T]:
    """The objects of that type in a task's local variables or `with` statements."""
    if not hasattr(future, "get_coro"):
        return
    for referent in gc.get_referents(*coroutines_of(future)):
        # A `with` statement holds the bound exit method of its context manager.
        value = referent.__self__ if type(referent) is MethodType else referent
        if type(value) is kind:
            yield value


def _awaited(future: object) -> Iterator[object]:
    """The futures that `future` waits for: by `await`, by `gather`, or at the end of a TaskGroup."""
    yield from getattr(future, "_children", ())  # only the future of `gather` has these
    if (awaited := getattr(future, "_fut_waiter", None)) is not None:
        yield awaited
        for group in _locals_of_type(future, asyncio.TaskGroup):
            if getattr(group, "_on_completed_fut", None) is awaited:
                yield from list(getattr(group, "_tasks", ()))


def _awaiters(future: object) -> Iterator[object]:
    """The futures that wait for `future`, and so pass a cancellation down to it. Each has added a callback to it."""
    for callback in _callbacks(future):
        owner = getattr(callback, "__self__", None)
        if getattr(owner, "_fut_waiter", None) is future:  # a task that awaits it
            yield owner
        elif type(owner) is asyncio.TaskGroup:
            yield getattr(owner, "_parent_task", None)
        else:
            variables = _closure_of(callback, qualname_prefix="gather.")
            yield from (value for value in variables if hasattr(value, "_children"))  # the future of `gather`


def has_anyio_deadline(task: object) -> bool:
    """Whether a cancel scope around the task has a deadline. Such scopes extend to the tasks of anyio's task groups."""
    states = getattr(sys.modules.get("anyio._backends._asyncio"), "_task_states", {})
    scope: Any = getattr(states.get(task), "cancel_scope", None)
    while scope is not None:
        if scope.deadline < math.inf:
            return True
        if scope.shield:  # outer scopes cannot cancel it
            return False
        scope = getattr(scope, "_parent_scope", None)
    return False


def _has_timeout(future: object, timed_ids: set[int]) -> bool:
    """Whether a timer, a cancel scope, `asyncio.wait` or `asyncio.wait_for` may end the future."""
    if id(future) in timed_ids or has_anyio_deadline(future):
        return True
    return any(map(_is_of_timed_wait, _callbacks(future)))


def _is_of_timed_wait(callback: object) -> bool:
    """Whether the callback was added by `asyncio.wait` with a timeout."""
    variables = _closure_of(callback, qualname_prefix="_wait.")
    return any(hasattr(value, "when") for value in variables)  # a timer's handle has `when`


def _closure_of(callback: object, *, qualname_prefix: str) -> list[object]:
    """The values that `callback` closes over, if its qualified name has that prefix."""
    if type(callback) is FunctionType and callback.__qualname__.startswith(qualname_prefix):
        return cell_contents(callback)
    return []


def _callbacks(future: object) -> list[object]:
    return [callback for callback, _ in getattr(future, "_callbacks", None) or ()]

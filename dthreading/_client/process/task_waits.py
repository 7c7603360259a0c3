# SPDX-License-Identifier: Apache-2.0
"""Finds the calls on which a suspended asyncio task is blocked, and the timers that may cancel them.

Deadlock detection needs this, and runs it in another thread than the task's. A task that waits with a timeout is not
deadlocked, so only calls that nothing may cancel are reported.

An `await` records nothing, so this module inspects the task's coroutines and the links between futures. Those links are
private attributes of asyncio and anyio, and are read with defaults: a wait that is not recognised is not reported.

It is unknown what a timer's callback will do, so every future that is a few references away from a timer counts as one
that it may cancel. The references are read through `gc`, which runs none of the program's code and works from any
thread.
"""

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

from dthreading._client.process.stacks import coroutines_of, frames_in
from dthreading._client.session.calls import PendingCall

# --- the futures that a timer may cancel, which the pytest plugin needs too

REFERENTS_MAX: Final = 100
"""The most references that are followed from one object."""

TIMER_DEPTH: Final = 4
"""How many references lead from a timer to its task at most: a partial, its arguments, a timeout object, the task."""


def timed_future_ids(loop: object, check_time: Callable[[], None]) -> set[int]:
    """The futures that a timer may cancel: those that its callback has as arguments, variables or attributes.

    `check_time` is called before each timer, and may raise to end the search.
    """
    ids: set[int] = set()
    for timer in _timers(loop):
        check_time()
        ids.update(map(id, _futures_of_timer(timer, loop)))
    return ids


def has_timeout_block(task: object, loop: object) -> bool:
    """Whether a context manager such as that of async-timeout has a timer that may cancel the task."""
    for timer in _timers(loop):
        owner = type(getattr(getattr(timer, "_callback", None), "__self__", None))
        is_block = "timeout" in owner.__name__.lower() and hasattr(owner, "__aexit__")
        if is_block and task in _futures_of_timer(timer, loop):
            return True
    return False


def _futures_of_timer(timer: object, loop: object) -> Iterator[object]:
    """The futures that are at most `TIMER_DEPTH` references away from the timer, other than through its loop."""
    level = gc.get_referents(timer)
    for _ in range(TIMER_DEPTH - 1):
        next_level = []
        for value in level:
            if _is_future(value):
                yield value
            elif value is not loop:
                next_level += _referents(value)
        level = next_level
    yield from filter(_is_future, level)


def _timers(loop: object) -> list[object]:
    """The handles of the loop's pending timers."""
    if hasattr(loop, "_scheduled"):
        return list(loop._scheduled)  # noqa: SLF001 - asyncio has no public API for this
    timers = []
    for referent in gc.get_referents(loop):
        if type(referent) is set:  # uvloop keeps its timers in a set that it does not expose
            timers += [member for member in list(referent) if type(member).__name__ == "TimerHandle"]
    return timers


def _is_future(value: object) -> bool:
    return issubclass(type(value), asyncio.Future)  # `isinstance` could run a `__class__` property of the program


def _referents(value: object) -> list[object]:
    """Returns the objects that a callback can reach through `value`, other than by global names or in a collection."""
    if type(value) is FunctionType:
        defaults = value.__defaults__ or ()
        return [*cell_contents(value), *defaults]
    if issubclass(type(value), (type, ModuleType, Context, list, set, dict, deque)):
        return []
    parts = gc.get_referents(value)[:REFERENTS_MAX]
    attributes = []
    for part in parts:
        if type(part) is dict:  # its `__dict__`, or a partial's keywords
            attributes += gc.get_referents(part)[:REFERENTS_MAX]
    return parts + attributes


def cell_contents(function: FunctionType) -> list[object]:
    """The values that the function closes over."""
    cells = function.__closure__ or ()
    return gc.get_referents(*cells)  # unlike `cell.cell_contents`, it does not raise for an empty cell


# --- the calls that a task awaits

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
            if call.policy.defers_interrupt or not may_time_out(future, timed_futures(loop)):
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

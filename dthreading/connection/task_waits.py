# SPDX-License-Identifier: Apache-2.0
"""Which calls of ours a task of asyncio cannot go on without, as seen from another thread while it is suspended.

A task that awaits notes nothing, so this reads what its coroutines refer to, and how asyncio has tied its futures
together. What it does not recognise there is no wait.
"""

from __future__ import annotations

import asyncio
import gc
from itertools import islice
from types import FunctionType, MethodType
from typing import TYPE_CHECKING, Any, Final

from dthreading.connection.thread_ids import coroutines_of, frames_in
from dthreading.session import PendingCall

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType

__all__ = ["endless_calls"]

FOLLOWED_MAX: Final = 100
"""So many tasks are followed from one: it may gather a million."""


def endless_calls(task: asyncio.Task[Any], timed: dict[Any, set[int]]) -> Iterator[tuple[PendingCall, list[FrameType]]]:
    """Those without a timeout that it awaits, itself or through other tasks; and where each was made.

    `timed` keeps from one task to the next, by loop, what its timers are to cancel: it may have very many.
    """
    if (loop := task.get_loop()) not in timed:
        timed[loop] = set(map(id, _to_be_cancelled(loop)))
    for one in _reached(task, _awaited):
        for call in _in_use(one, PendingCall):
            # No timeout ends the wait of a Condition before it has its lock back.
            above = [] if call.policy.interrupt_keeps else _reached(one, _awaiting)
            if not any(_has_timeout(future, timed[loop]) for future in above):
                yield call, frames_in(one)


def _reached(first: Any, following: Callable[[Any], Iterator[Any]]) -> list[Any]:
    futures = [first]
    for future in futures:
        futures += [one for one in islice(following(future), FOLLOWED_MAX - len(futures)) if one not in futures]
    return futures


def _in_use(future: Any, kind: type) -> list[Any]:
    """What of that kind a task has in its variables, or is in a `with` of."""
    held = gc.get_referents(*coroutines_of(future)) if hasattr(future, "get_coro") else ()
    return [one for each in held if type(one := each.__self__ if type(each) is MethodType else each) is kind]


def _awaited(future: Any) -> Iterator[Any]:
    """What has to end before it does: by `await`, `gather`, or at the end of a TaskGroup."""
    yield from getattr(future, "_children", ())
    if (awaited := getattr(future, "_fut_waiter", None)) is not None:
        yield awaited
        for group in _in_use(future, asyncio.TaskGroup):
            if getattr(group, "_on_completed_fut", None) is awaited:
                yield from list(getattr(group, "_tasks", ()))


def _awaiting(future: Any) -> Iterator[Any]:
    """The other way: those that hand a cancellation down to it."""
    for callback in _callbacks(future):
        owner = getattr(callback, "__self__", None)
        if getattr(owner, "_fut_waiter", None) is future:
            yield owner
        elif type(owner) is asyncio.TaskGroup:
            yield getattr(owner, "_parent_task", None)
        else:
            yield from (one for one in _closure(callback, "gather.") if hasattr(one, "_children"))


def _to_be_cancelled(loop: Any) -> Iterator[Any]:
    """By a timer: `task.cancel` itself, or an `asyncio.timeout` wherever that was entered. uvloop shows no timers."""
    for timer in list(getattr(loop, "_scheduled", ())):
        callback = getattr(timer, "_callback", None)
        if type(owner := getattr(callback, "__self__", None)) is asyncio.Timeout:
            yield getattr(owner, "_task", None)
        elif getattr(callback, "__name__", "") == "cancel":
            yield owner


def _has_timeout(future: Any, timed: set[int]) -> bool:
    """Of `asyncio.timeout`, of `asyncio.wait`, or of `wait_for`, which up to Python 3.11 is a callback."""
    if id(future) in timed or any(getattr(one, "_timeout_handler", None) for one in _in_use(future, asyncio.Timeout)):
        return True
    return any(
        getattr(getattr(callback, "func", None), "__name__", "") == "_release_waiter"
        or any(hasattr(one, "when") for one in _closure(callback, "_wait."))
        for callback in _callbacks(future)
    )


def _closure(callback: Any, within: str) -> list[Any]:
    """What it refers to, if it was defined within that function of asyncio's."""
    is_that = type(callback) is FunctionType and callback.__qualname__.startswith(within)
    return gc.get_referents(*callback.__closure__ or ()) if is_that else []


def _callbacks(future: Any) -> list[Any]:
    return [callback for callback, _ in getattr(future, "_callbacks", None) or ()]

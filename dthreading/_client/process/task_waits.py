# SPDX-License-Identifier: Apache-2.0
"""Finds the calls that a suspended asyncio task is blocked on, from another thread, for deadlock detection.

An `await` records nothing, so this inspects the task's coroutines and asyncio's links between futures. Whatever it does
not recognise is not counted as a wait.
"""

from __future__ import annotations

import asyncio
import gc
from itertools import islice
from types import FunctionType, MethodType
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.process.thread_ids import coroutines_of, frames_in
from dthreading._client.session.calls import PendingCall

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType

__all__ = ["endless_calls"]

FOLLOWED_MAX: Final = 100
"""The most tasks that are followed from one, which may gather a million."""


def endless_calls(task: asyncio.Task[Any], timed: dict[Any, set[int]]) -> Iterator[tuple[PendingCall, list[FrameType]]]:
    """The calls without a timeout that `task` awaits, directly or through other tasks, each with its frames.

    `timed` caches, by loop, the ids of the futures that timers will cancel: a loop may have very many timers.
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
    """What a timer will cancel, by `task.cancel` or by an `asyncio.timeout`. uvloop does not expose its timers."""
    for timer in list(getattr(loop, "_scheduled", ())):
        callback = getattr(timer, "_callback", None)
        if type(owner := getattr(callback, "__self__", None)) is asyncio.Timeout:
            yield getattr(owner, "_task", None)
        elif getattr(callback, "__name__", "") == "cancel":
            yield owner


def _has_timeout(future: Any, timed: set[int]) -> bool:
    """Whether it is under `asyncio.timeout`, `asyncio.wait` or `wait_for`, which is a callback up to Python 3.11."""
    if id(future) in timed or any(getattr(one, "_timeout_handler", None) for one in _in_use(future, asyncio.Timeout)):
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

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

from dthreading.connection.threads import coroutines_of, frames_in
from dthreading.session import PendingCall

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType

__all__ = ["endless_calls"]

FOLLOWED_MAX: Final = 100
"""So many tasks are followed from one: it may gather a million."""


def endless_calls(task: asyncio.Task[Any]) -> Iterator[tuple[PendingCall, list[FrameType]]]:
    """Those without a timeout that it awaits, itself or through other tasks; and where each was made."""
    for one in _reached(task, _awaited):
        for call in _in_use(one, PendingCall):
            # No timeout ends the wait of a Condition before it has its lock back.
            if call.manner.interrupt_keeps or not any(map(_has_timeout, _reached(one, _awaiting))):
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
        elif type(callback) is FunctionType and callback.__qualname__.startswith("gather."):
            yield from (one for one in gc.get_referents(*callback.__closure__ or ()) if hasattr(one, "_children"))


def _has_timeout(future: Any) -> bool:
    """Of `asyncio.timeout` or `wait_for`, which up to Python 3.11 is a callback."""
    if any(getattr(timeout, "_timeout_handler", None) for timeout in _in_use(future, asyncio.Timeout)):
        return True
    return any(getattr(getattr(one, "func", None), "__name__", "") == "_release_waiter" for one in _callbacks(future))


def _callbacks(future: Any) -> list[Any]:
    return [callback for callback, _ in getattr(future, "_callbacks", None) or ()]

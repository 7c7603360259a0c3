# SPDX-License-Identifier: Apache-2.0
"""Helpers that depend on details of asyncio, trio and anyio: which runs a task, and how it is cancelled."""

import asyncio
import contextlib
import gc
import sys
from collections.abc import Callable
from typing import Final

from dthreading._client.process.stacks import coroutines_of

_ANYIO_MESSAGES: Final = ("Cancelled via cancel scope ", "Cancelled by cancel scope ")
"""The beginnings of the message of a cancellation by anyio, in its current and its earlier versions.

The exception has no other mark, and anyio itself recognises it in this way.
"""


def require_loop() -> asyncio.AbstractEventLoop:
    """As `asyncio.get_running_loop`, but under trio the RuntimeError says what to do."""
    loop = asyncio._get_running_loop()  # noqa: SLF001 - exported, and returns None instead of raising
    if loop is not None:
        return loop
    if _is_in_trio():
        raise RuntimeError(
            "dthreading's coroutines need asyncio's event loop, and this task runs on trio. With anyio, choose"
            ' backend="asyncio". Otherwise use the classes for threads, such as dthreading.Lock, in a function that'
            " trio.to_thread.run_sync calls"
        )
    return asyncio.get_running_loop()  # raises asyncio's own error


def _is_in_trio() -> bool:
    if (trio := sys.modules.get("trio")) is not None:
        with contextlib.suppress(RuntimeError):  # raised outside a task of trio
            return trio.lowlevel.current_task() is not None
    return False


def is_from_anyio(cancelled: asyncio.CancelledError) -> bool:
    """Whether a cancel scope of anyio caused the cancellation. Such a scope cancels every further unshielded await."""
    return bool(cancelled.args) and str(cancelled.args[0]).startswith(_ANYIO_MESSAGES)


def after_next_step(task: asyncio.Task[object], callback: Callable[[], None]) -> None:
    """Calls `callback` when the suspended task has run on to its next await, or has ended."""
    awaited = getattr(task, "_fut_waiter", None)  # asyncio has no public way to get the future that a task awaits
    if awaited is None:  # its step is already scheduled
        task.get_loop().call_soon(callback)
    else:  # callbacks run in order, and the task's own was added first
        awaited.add_done_callback(lambda _: callback())


def is_handling(task: asyncio.Task[object], kind: type[BaseException]) -> bool:
    """Whether the task is suspended in a `finally`, an `except` or an `__aexit__` that such an error has led to."""
    # Only the garbage collector shows the exception that a suspended coroutine is handling. It also shows the
    # coroutine's variables, so a task that stores such an error in one counts as handling it.
    referents = gc.get_referents(*coroutines_of(task))
    return any(issubclass(type(referent), kind) for referent in referents)

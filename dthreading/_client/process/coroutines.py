# SPDX-License-Identifier: Apache-2.0
"""What our coroutines need to know about other libraries: trio, anyio, and those that inspect functions."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import sys
from collections.abc import Callable
from typing import Any, Final, TypeVar

__all__ = ["coroutine_function", "is_from_anyio", "require_loop"]

F = TypeVar("F", bound="Callable[..., Any]")

_ANYIO_MESSAGES: Final = ("Cancelled via cancel scope ", "Cancelled by cancel scope ")
"""anyio recognises its own cancellations by their message too. The second form is that of its earlier versions."""


def require_loop() -> asyncio.AbstractEventLoop:
    """As `asyncio.get_running_loop`, but under trio the RuntimeError says what to do."""
    loop = asyncio._get_running_loop()  # noqa: SLF001 - exported, and returns None instead of raising
    if loop is None and _is_in_trio():
        raise RuntimeError(
            "dthreading's coroutines need asyncio's event loop, and this task runs on trio. With anyio, choose"
            ' backend="asyncio". Otherwise use the classes for threads, such as dthreading.Lock, in a function that'
            " trio.to_thread.run_sync calls"
        )
    return loop or asyncio.get_running_loop()


def _is_in_trio() -> bool:
    if (trio := sys.modules.get("trio")) is not None:
        with contextlib.suppress(RuntimeError):
            return trio.lowlevel.current_task() is not None
    return False


def is_from_anyio(cancelled: asyncio.CancelledError) -> bool:
    """Whether a cancel scope of anyio caused it. Such a scope cancels every further await that is not shielded."""
    return bool(cancelled.args) and str(cancelled.args[0]).startswith(_ANYIO_MESSAGES)


def coroutine_function(function: F) -> F:
    """Marks a plain function that returns a coroutine, so that `inspect` and `mock` treat it as `async def`."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:  # `inspect` reads only this flag, and calling the function does not depend on it
        function.__code__ = function.__code__.replace(co_flags=function.__code__.co_flags | inspect.CO_COROUTINE)
    return function

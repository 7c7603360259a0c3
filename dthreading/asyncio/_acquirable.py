# SPDX-License-Identifier: Apache-2.0
"""What locks and semaphores offer beyond asyncio's, private or shared: timeouts, `within`, and use as a decorator."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import functools
import inspect
import math
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, NoReturn, ParamSpec, TypeVar

from dthreading._client.primitives.decorators import check_is_function
from dthreading._client.primitives.with_statement import busy, within_seconds

__all__ = ["Acquirable", "AsyncWithin", "lock_timeout", "semaphore_timeout"]

P = ParamSpec("P")
T = TypeVar("T")


def semaphore_timeout(blocking: bool, timeout: float | None) -> float | None:
    """The seconds that `acquire` may wait; None for no limit. As for threads, a negative timeout only tries."""
    if timeout is None:
        return None if blocking else 0.0
    if not blocking:
        raise ValueError("can't specify a timeout for a non-blocking call")
    if math.isnan(timeout):
        raise ValueError("timeout must not be NaN")
    return None if timeout == math.inf else max(0.0, float(timeout))


def lock_timeout(blocking: bool, timeout: float | None) -> float | None:
    """The same for a lock. As for threads, -1 is no limit and other negative timeouts are an error."""
    seconds = semaphore_timeout(blocking, None if timeout == -1 else timeout)
    if timeout is not None and timeout < 0 and timeout != -1:
        raise ValueError("timeout value must be a non-negative number")
    return seconds


class Acquirable:
    """The base of all that `async with` acquires."""

    def within(self, seconds: float | None) -> AsyncWithin:
        """Limit the wait of `async with`, or of a decorated function: `async with lock.within(5):`.

        Args:
            seconds: how long to wait for the lock or permit; 0 only tries, and None waits without limit.

        Raises:
            Busy: on entry, if it was not acquired in time.
            ValueError: `seconds` is negative.

        """
        return AsyncWithin(self, seconds)

    def __call__(self, function: Callable[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorate a coroutine function, so that each call runs inside `async with`."""
        return _decorate(function, self)

    def _proxy_entered(self) -> None:
        """Called when a block has acquired it."""

    async def _proxy_exit(self: Any, *_: Any) -> None:
        """The end of `within`. It is not a subclass's `__aexit__`, which may rely on its `__aenter__`."""
        self.release()


class AsyncWithin:
    """The result of `within`. It keeps no state, so any number of tasks may use it at once."""

    __slots__ = ("_lock", "_seconds")

    def __init__(self, lock: Any, seconds: float | None) -> None:
        self._lock = lock
        self._seconds = within_seconds(seconds)

    async def __aenter__(self) -> None:
        lock, seconds = self._lock, self._seconds
        if not await lock.acquire(timeout=seconds):
            what = lock._proxy._proxy_target if hasattr(lock, "_proxy") else f"a private {type(lock).__name__}"
            raise busy(what, seconds)
        lock._proxy_entered()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._lock._proxy_exit(kind, error, traceback)

    def __bool__(self) -> NoReturn:
        raise TypeError("within() acquires nothing by itself: use it in an `async with` statement, or await acquire()")

    def __call__(self, function: Callable[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorate a coroutine function, whose calls raise Busy instead of waiting longer."""
        return _decorate(function, self)


def _decorate(function: Callable[P, Awaitable[T]], block: Any) -> Callable[P, Coroutine[Any, Any, T]]:
    check_is_function(function)
    if not any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function), type(function).__call__))):
        raise TypeError(
            f"a lock of dthreading.asyncio decorates a coroutine function, and {function!r} is not one: use"
            " `async with` inside a generator, and the locks of dthreading for a plain function"
        )
    manager: AbstractAsyncContextManager[None, None] = block

    @functools.wraps(function)
    async def locked(*arguments: P.args, **named: P.kwargs) -> T:
        async with manager:
            return await function(*arguments, **named)

    return locked

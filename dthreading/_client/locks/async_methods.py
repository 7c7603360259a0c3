# SPDX-License-Identifier: Apache-2.0
"""The features that our locks and semaphores add to asyncio's: timeouts, `within`, and the use as a decorator.

They work for private and for shared objects. `async with` begins and ends here too, and leaves the extra work for a
shared object to `async_with`.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

import asyncio
import functools
import inspect
import math
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import Any, Final, NoReturn

from dthreading._client.locks.with_statement import busy, check_is_function, check_release_takes_count, within_seconds
from dthreading.errors import DThreadingError

library_methods: Final[set[object]] = set()
"""The functions `acquire` and `release` of our own Lock and Semaphore, as opposed to a subclass's or a mock's."""


def semaphore_timeout(blocking: bool, timeout: float | None) -> float | None:
    """Converts the arguments of a semaphore's `acquire` to the seconds that it may wait, or None for no limit.

    As in `threading`, a negative timeout means not to wait.
    """
    if timeout is None:
        if blocking:
            return None
        return 0.0
    if not blocking:
        raise ValueError("can't specify a timeout for a non-blocking call")
    if math.isnan(timeout):
        raise ValueError("timeout must not be NaN")
    if timeout == math.inf:
        return None
    return max(0.0, float(timeout))


def lock_timeout(blocking: bool, timeout: float | None) -> float | None:
    """Converts the arguments of a lock's `acquire` to the seconds that it may wait, or None for no limit.

    As in `threading`, -1 means no limit, and other negative timeouts are an error.
    """
    if timeout == -1:
        timeout = None
    seconds = semaphore_timeout(blocking, timeout)
    if timeout is not None and timeout < 0:
        raise ValueError("timeout value must be a non-negative number")
    return seconds


def _held_part(handle: Any) -> Any:
    """Returns the implementation that a block of this shared handle holds. For a Condition, that is its lock's."""
    return (handle._lock if isinstance(handle, asyncio.Condition) else handle)._dthreading_impl  # type: ignore[attr-defined]


class Acquirable:
    """A mixin for the handles of locks and semaphores, which adds `async with`, `within` and the use as a decorator.

    The class must provide `acquire(timeout=...)` and `release`, whose signatures differ.
    """

    _dthreading_impl: Any

    async def __aenter__(self: Any) -> None:
        if not self._dthreading_impl.is_local and self._dthreading_impl.enter_kept(self):
            return
        await self.acquire()
        if not self._dthreading_impl.is_local:
            try:
                _held_part(self).enter_block(self)
            except BaseException:
                with suppress(DThreadingError):  # the interrupt must reach the caller
                    self.release()
                raise

    async def __aexit__(
        self: Any,
        kind: type[BaseException] | None,
        error: BaseException | None,
        _: TracebackType | None,
        release: Callable[[], Any] | None = None,
    ) -> None:
        if self._dthreading_impl.is_local:
            self.release()
            return
        found: list[object] = []
        try:
            if release is None and self._dthreading_impl.exit_kept(self, found):
                return
            await _held_part(self).exit_block(self, kind, error, release, found)
        except KeyboardInterrupt, SystemExit:  # any other error is the outcome of `release`
            _held_part(self).complete_exit(self, release, found)
            raise

    def within(self, seconds: float | None) -> AsyncWithin:
        """Return an asynchronous context manager that acquires the lock within `seconds`, or raises `Busy`.

        For example, `async with lock.within(5):` runs its block only if it gets the lock within five seconds. The
        result also works as a decorator of coroutine functions.

        Args:
            seconds: The maximum number of seconds to wait. With 0, the lock is acquired only if it is free. With None,
                the wait has no limit.

        Raises:
            Busy: The `async with` statement did not acquire the lock in time. Its block has not run.
            ValueError: `seconds` is negative.

        """
        return AsyncWithin(self, seconds)

    def __call__[**P, T](self, function: Callable[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorate a coroutine function, so that each call runs inside `async with`."""
        return _decorate(function, self)


class AsyncWithin:
    """The context manager that `within` returns.

    It keeps no state, so any number of tasks may use it at once.
    """

    __slots__ = ("_lock", "_n", "_seconds")

    def __init__(self, lock: Any, seconds: float | None, n: int = 1) -> None:
        self._lock = lock
        self._seconds = within_seconds(seconds)
        self._n = n
        """How many permits of a semaphore it takes."""
        if n != 1:
            check_release_takes_count(lock.release)

    def _release(self) -> object:
        return self._lock.release() if self._n == 1 else self._lock.release(self._n)

    async def __aenter__(self) -> None:
        lock, seconds, n = self._lock, self._seconds, self._n
        if not await (lock.acquire(timeout=seconds) if n == 1 else lock.acquire(timeout=seconds, n=n)):
            label = (
                f"a private {type(lock).__name__}" if lock._dthreading_impl.is_local else lock._dthreading_impl.label
            )
            raise busy(label if n == 1 else f"{label} (n={n})", seconds)
        try:
            if not lock._dthreading_impl.is_local:
                _held_part(lock).enter_block(lock)
        except BaseException:
            with suppress(DThreadingError):  # the interrupt must reach the caller
                self._release()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        # A subclass's `__aexit__` is bypassed, since it may rely on its `__aenter__`, which was not called.
        await Acquirable.__aexit__(self._lock, kind, error, traceback, None if self._n == 1 else self._release)

    def __bool__(self) -> NoReturn:
        raise TypeError("within() acquires nothing by itself: use it in an `async with` statement, or await acquire()")

    def __call__[**P, T](self, function: Callable[P, Awaitable[T]], /) -> Callable[P, Coroutine[Any, Any, T]]:
        """Decorate a coroutine function, whose calls raise Busy instead of waiting longer."""
        return _decorate(function, self)


def _decorate[**P, T](
    function: Callable[P, Awaitable[T]], block: AbstractAsyncContextManager[None, None]
) -> Callable[P, Coroutine[Any, Any, T]]:
    """Wraps a coroutine function so that each call runs inside `async with block`."""
    check_is_function(function)
    # A wrapper around a coroutine function is accepted too, and so is an object with an `async def __call__`.
    candidates = function, inspect.unwrap(function), type(function).__call__
    if not any(map(inspect.iscoroutinefunction, candidates)):
        raise TypeError(
            f"a lock of dthreading.asyncio decorates a coroutine function, and {function!r} is not one: use"
            " `async with` inside a generator, and the locks of dthreading for a plain function"
        )

    @functools.wraps(function)
    async def locked(*arguments: P.args, **keywords: P.kwargs) -> T:
        async with block:
            return await function(*arguments, **keywords)

    return locked

# SPDX-License-Identifier: Apache-2.0
"""Locks and semaphores as decorators, and the check that a function's body really runs while the lock is held."""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Final, ParamSpec, TypeVar

from dthreading._system.modules.lazy_import import loading

__all__ = ["check_is_function", "holding"]

P = ParamSpec("P")
R = TypeVar("R")

_SUSPENDED: Final = (GeneratorType, AsyncGeneratorType, AbstractContextManager, AbstractAsyncContextManager)
"""What a call of a wrapped generator function returns if its body has not run yet."""


def check_is_function(function: object) -> None:
    """Raises TypeError unless a plain function can stand in for `function`."""
    if isinstance(function, staticmethod | classmethod | property):
        raise TypeError(f"a lock decorates the function itself: write it below @{type(function).__name__}")
    if isinstance(function, type) or not callable(function):
        raise TypeError(f"a lock decorates a function, not {function!r}; to acquire it, use `with` or acquire()")


def holding(lock: AbstractContextManager[Any], function: Callable[P, R]) -> Callable[P, R]:
    """Wraps `function` so that each call runs inside `with lock:`.

    Raises:
        TypeError: it is not a function, or its body would run after the call has returned. If another decorator hides
            that, the call raises it.

    """
    check_is_function(function)
    if _suspends(function):
        raise _unprotected(function)
    hides_generator = _suspends(function, unwrap=True)

    @functools.wraps(function)
    def locked(*arguments: P.args, **keywords: P.kwargs) -> R:
        with lock:
            result = function(*arguments, **keywords)
        if isinstance(result, CoroutineType):
            result.close()
            raise _unprotected(function)
        if hides_generator and isinstance(result, _SUSPENDED):
            raise _unprotected(function)
        return result

    return locked


def _suspends(function: Callable[..., object], *, unwrap: bool = False) -> bool:
    """Whether it is a coroutine function or a generator function. `unwrap`: look through other decorators."""
    with loading():
        import inspect  # noqa: PLC0415 - it is slow to import, and only decorators need it

    checks = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
    candidates = inspect.unwrap(function) if unwrap else function, type(function).__call__
    return any(check(candidate) for check in checks for candidate in candidates)


def _unprotected(function: object) -> TypeError:
    return TypeError(
        f"a lock cannot decorate {getattr(function, '__qualname__', function)}: the body of a coroutine or generator"
        " runs after the call has returned and the lock was released. Use `with` inside a generator, and a lock of"
        " dthreading.asyncio for a coroutine"
    )
